//! Settings of the DNS interface.

use std::time::Duration;

use weft_config::{RuntimeConfig, runtime};
use weft_dns::{DnsListen, DnsOptions, RecursorOptions, RecursorOrder, SoaTimers, TtlRules};

use crate::activation::ActivatedSockets;

/// Returns the DNS sockets passed by the service manager, falling back to the configured addresses.
pub(crate) fn dns_listen(config: &RuntimeConfig, sockets: &mut ActivatedSockets) -> Vec<DnsListen> {
    let passed = sockets.dns();
    if passed.is_empty() {
        let own = config.network.dns.iter().copied();
        return own.map(DnsListen::from).collect();
    }
    passed
}

pub(crate) fn dns_options(config: &RuntimeConfig) -> DnsOptions {
    let domain = config.domain.trim_matches('.').to_ascii_lowercase();
    DnsOptions {
        alt_domain: config.alt_domain.clone(),
        translate_wan_addrs: config.translate_wan_addrs,
        ..response_options(&config.dns, &domain, &config.datacenter, &config.node.name)
    }
}

/// Returns the options for `dns`, without an alternative domain or WAN addresses.
pub(crate) fn response_options(
    dns: &runtime::DnsConfig,
    domain: &str,
    datacenter: &str,
    node: &str,
) -> DnsOptions {
    let seconds = |n: u32| i32::try_from(n).unwrap_or(i32::MAX);
    DnsOptions {
        domain: domain.to_owned(),
        alt_domain: None,
        datacenter: datacenter.to_owned(),
        node: node.to_owned(),
        translate_wan_addrs: false,
        uses_wan_addresses: false,
        node_ttl: dns.node_ttl,
        service_ttl: TtlRules::new(dns.service_ttl.clone()),
        only_passing: dns.only_passing,
        udp_answer_limit: dns.udp_answer_limit,
        a_record_limit: dns.a_record_limit,
        enable_truncate: dns.enable_truncate,
        disable_compression: dns.disable_compression,
        node_meta_txt: dns.node_meta_txt,
        recursors: RecursorOptions {
            addresses: dns.recursors.clone(),
            strategy: match dns.recursor_strategy {
                runtime::RecursorStrategy::Sequential => RecursorOrder::Sequential,
                runtime::RecursorStrategy::Random => RecursorOrder::Random,
            },
            timeout: dns.recursor_timeout,
        },
        soa: SoaTimers {
            refresh: seconds(dns.soa.refresh_seconds),
            retry: seconds(dns.soa.retry_seconds),
            expire: seconds(dns.soa.expire_seconds),
            min_ttl: dns.soa.min_ttl_seconds,
        },
        max_stale: if dns.allow_stale {
            dns.max_stale
        } else {
            Duration::from_secs(5)
        },
    }
}
