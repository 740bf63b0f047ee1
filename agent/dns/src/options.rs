//! Settings of the DNS port.
//!
//! Owns: the settings, and the TTL of each service.
//! Never: reads a file; `weft_agent` converts the agent's configuration to these settings.

use std::collections::BTreeMap;
use std::time::Duration;

use super::recurse::RecursorOptions;

/// Settings of the DNS port (`dns_config`, `domain`, `alt_domain`).
#[derive(Clone, Debug)]
pub struct DnsOptions {
    /// In lower case, without outer dots, such as `consul`.
    pub domain: String,
    /// Second domain. Default: `weft`.
    pub alt_domain: Option<String>,
    pub datacenter: String,
    /// Name of this agent's node: `_agent` in prepared queries.
    pub node: String,
    pub node_ttl: Duration,
    pub service_ttl: TtlRules,
    /// Whether instances with a warning are left out.
    pub only_passing: bool,
    /// Maximum number of records in a UDP response without EDNS.
    pub udp_answer_limit: usize,
    /// Maximum number of records in responses to A, AAAA and ANY queries; 0: unlimited.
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
    /// Whether names of other datacenters get WAN addresses (`translate_wan_addrs`).
    pub translate_wan_addrs: bool,
    /// Set for the names of another datacenter if `translate_wan_addrs` is.
    pub uses_wan_addresses: bool,
}

#[cfg(test)]
impl DnsOptions {
    /// The defaults of a configuration, except for TTLs, which differ so that tests can distinguish them.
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

/// TTL by service name (`dns_config.service_ttl`): the exact name, or else the longest matching `prefix*`, `*`, or 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TtlRules(BTreeMap<String, Duration>);

impl TtlRules {
    /// Rules from the configuration's map.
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
    fn the_most_specific_ttl_rule_wins() {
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
