//! Settings of the DNS server, including per-service TTL rules.
//!
//! `weft_agent` builds these settings from the agent's configuration.

use std::collections::BTreeMap;
use std::time::Duration;

use super::recurse::RecursorOptions;

/// Settings of the DNS server (`dns_config`, `domain`, `alt_domain`).
#[derive(Clone, Debug)]
pub struct DnsOptions {
    /// Primary domain, such as `consul`. In lower case, without leading or trailing dots.
    pub domain: String,
    /// Alternative domain. Default: `weft`.
    pub alt_domain: Option<String>,
    pub datacenter: String,
    /// Name of the local node, which `_agent` refers to in prepared queries.
    pub node: String,
    pub node_ttl: Duration,
    pub service_ttl: TtlRules,
    /// Whether to omit instances with warning status.
    pub only_passing: bool,
    /// Maximum number of records in a UDP response without EDNS.
    pub udp_answer_limit: usize,
    /// Maximum number of records in responses to A, AAAA and ANY queries. 0 means unlimited.
    pub a_record_limit: usize,
    /// Whether truncated UDP responses have the TC flag.
    pub enable_truncate: bool,
    pub disable_compression: bool,
    /// Whether node metadata is added as TXT records to the additional section.
    pub node_meta_txt: bool,
    /// DNS servers for names in other domains.
    pub recursors: RecursorOptions,
    pub soa: SoaTimers,
    /// Maximum age of the catalog state used for responses; older state results in SERVFAIL.
    pub max_stale: Duration,
    /// Whether lookups in remote datacenters return WAN addresses (`translate_wan_addrs`).
    pub translate_wan_addrs: bool,
    /// Whether responses use WAN addresses. True for lookups in a remote datacenter when `translate_wan_addrs` is
    /// enabled.
    pub uses_wan_addresses: bool,
}

#[cfg(test)]
impl DnsOptions {
    /// Returns the default configuration, but with distinct node and service TTLs so that tests can distinguish them.
    pub(crate) fn for_tests() -> Self {
        Self {
            domain: "consul".to_owned(),
            alt_domain: Some("weft".to_owned()),
            datacenter: "dc1".to_owned(),
            node: "node-0".to_owned(),
            node_ttl: Duration::from_secs(7),
            service_ttl: TtlRules::new([("*".to_owned(), Duration::from_secs(5))].into()),
            only_passing: false,
            udp_answer_limit: 3,
            a_record_limit: 0,
            enable_truncate: false,
            disable_compression: false,
            node_meta_txt: true,
            recursors: RecursorOptions::default(),
            soa: SoaTimers::default(),
            max_stale: Duration::MAX,
            translate_wan_addrs: false,
            uses_wan_addresses: false,
        }
    }
}

/// Timers of the SOA record, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SoaTimers {
    pub refresh: i32,
    pub retry: i32,
    pub expire: i32,
    /// How long resolvers cache negative responses.
    pub min_ttl: u32,
}

impl Default for SoaTimers {
    fn default() -> Self {
        Self {
            refresh: 3600,
            retry: 600,
            expire: 86_400,
            min_ttl: 0,
        }
    }
}

/// TTL rules by service name (`dns_config.service_ttl`).
///
/// An exact name takes precedence, followed by the longest matching `prefix*` and then `*`. The TTL is 0 if no rule
/// matches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TtlRules(BTreeMap<String, Duration>);

impl TtlRules {
    /// Creates the rules from the `service_ttl` map in the configuration.
    #[must_use]
    pub fn new(rules: BTreeMap<String, Duration>) -> Self {
        Self(
            rules
                .into_iter()
                .map(|(name, ttl)| (name.to_ascii_lowercase(), ttl))
                .collect(),
        )
    }

    pub(crate) fn of(&self, service: &str) -> Duration {
        let service = service.to_ascii_lowercase();
        if let Some(ttl) = self.0.get(&service) {
            return *ttl;
        }
        let prefixes = self
            .0
            .iter()
            .filter_map(|(rule, ttl)| rule.strip_suffix('*').map(|prefix| (prefix, ttl)));
        prefixes
            .filter(|(prefix, _)| service.starts_with(prefix))
            .max_by_key(|(prefix, _)| prefix.len())
            .map_or(Duration::ZERO, |(_, ttl)| *ttl)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_specific_ttl_rule_takes_precedence() {
        let s = Duration::from_secs;
        let rules = TtlRules::new(
            [("*", 1), ("db-*", 10), ("db-main-*", 20), ("Web", 5)]
                .map(|(k, v)| (k.to_owned(), s(v)))
                .into(),
        );
        for (service, ttl) in [
            ("web", 5),
            ("WEB", 5),
            ("db-x", 10),
            ("db-main-1", 20),
            ("other", 1),
        ] {
            assert_eq!(rules.of(service), s(ttl), "{service}");
        }
        assert_eq!(TtlRules::default().of("web"), s(0));
    }
}
