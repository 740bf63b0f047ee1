//! DNS settings in the form that the resolver uses for each query.

use std::sync::Arc;

use weft_cluster::CatalogView;

use crate::message::ResponseStyle;
use crate::name;
use crate::options::DnsOptions;

/// DNS settings together with precomputed values derived from the settings.
pub(super) struct CompiledOptions {
    pub(super) options: DnsOptions,
    pub(super) domains: Vec<String>,
    /// The normalized `domain`. Responses to reverse lookups use it, because such names are in neither domain.
    pub(super) primary_domain: String,
    /// Catalog of the datacenter in `options`. `None` for the local datacenter.
    pub(super) remote: Option<Arc<dyn CatalogView>>,
}

impl CompiledOptions {
    pub(super) fn new(options: DnsOptions) -> Self {
        Self {
            domains: name::normalize_domains(
                std::iter::once(&options.domain).chain(&options.alt_domain),
            ),
            primary_domain: options.domain.trim_matches('.').to_ascii_lowercase(),
            options,
            remote: None,
        }
    }

    pub(super) fn recursive(&self) -> bool {
        !self.options.recursors.addresses.is_empty()
    }

    pub(super) fn style(&self) -> ResponseStyle {
        ResponseStyle {
            answer_limit: self.options.udp_answer_limit,
            set_tc: self.options.enable_truncate,
            compress: !self.options.disable_compression,
            recursion: self.recursive(),
        }
    }

    /// Returns the configured domain that contains the name `text`, falling back to the primary domain.
    pub(super) fn domain_of(&self, text: &str) -> &str {
        let text = text.trim_end_matches('.');
        self.domains
            .iter()
            .find(|domain| name::strip_domain(text, domain).is_some())
            .unwrap_or(&self.primary_domain)
    }
}
