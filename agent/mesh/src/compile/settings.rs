//! Reports settings that have no effect as problems of the affected proxies.
//!
//! `weft_catalog::config_entry::effect` determines whether a setting has an effect.

use std::sync::Arc;

use serde_json::{Value, json};
use weft_catalog::config_entry::effect::{self, SettingNotice};
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_proto::v1;

use crate::chain::resolver;
use crate::problem::{ProblemSeverity, ProxyProblem};

impl ProxyProblem {
    fn from_notice(notice: &SettingNotice, subject: &str) -> Self {
        Self {
            reason: notice.reason,
            detail: notice.message_for(subject),
            severity: if notice.is_refused {
                // New entries with this setting are rejected, so this entry was stored before that validation existed.
                ProblemSeverity::Critical
            } else {
                ProblemSeverity::Warning
            },
        }
    }
}

/// Returns the problems with a config entry's settings.
pub(crate) fn entry_problems(entry: &ParsedConfigEntry) -> Vec<ProxyProblem> {
    let notices = entry.notices().iter();
    let subject = || format!("{} {}", entry.kind, entry.name);
    notices
        .map(|notice| ProxyProblem::from_notice(notice, &subject()))
        .collect()
}

/// Returns the problems with the settings in a proxy's registration.
pub(crate) fn registration_problems(service: &v1::Service, datacenter: &str) -> Vec<ProxyProblem> {
    let proxy: Value = serde_json::from_str(&service.proxy_json).unwrap_or_default();
    let locality = service.locality.as_ref();
    let locality = locality.map(|at| json!({"Region": at.region, "Zone": at.zone}));
    let registration = json!({"Kind": service.kind, "Locality": locality, "Proxy": proxy});
    let notices = effect::registration_notices(&registration, datacenter);
    let notices = notices.iter().filter(|notice| !notice.is_found_by_proxy);
    notices
        .map(|notice| ProxyProblem::from_notice(notice, "the registration"))
        .collect()
}

/// Returns a user-facing message for each router, splitter or resolver setting that proxies cannot apply. `fetch` reads
/// other config entries.
pub fn chain_problems(
    entry: &Arc<ParsedConfigEntry>,
    datacenter: &str,
    fetch: &mut dyn FnMut(Kind, &str) -> Option<Arc<ParsedConfigEntry>>,
) -> Vec<String> {
    let protocol = match entry.kind {
        Kind::ServiceRouter | Kind::ServiceSplitter => "http",
        Kind::ServiceResolver => "tcp",
        _ => return Vec::new(),
    };
    unreachable_parts(&entry.name, protocol, datacenter, &mut |kind, name| {
        let is_it = kind == entry.kind && name.eq_ignore_ascii_case(&entry.name);
        if is_it {
            Some(entry.clone())
        } else {
            fetch(kind, name)
        }
    })
}

/// Returns a user-facing message for each part of a service's discovery chain that proxies cannot apply.
pub fn unreachable_parts(
    service: &str,
    protocol: &str,
    datacenter: &str,
    fetch: &mut dyn FnMut(Kind, &str) -> Option<Arc<ParsedConfigEntry>>,
) -> Vec<String> {
    let chain = resolver::resolve(service, protocol, datacenter, &mut |kind, name| {
        Some(fetch(kind, name))
    });
    let problems = chain.problems.into_iter();
    problems.map(|problem| problem.detail).collect()
}
