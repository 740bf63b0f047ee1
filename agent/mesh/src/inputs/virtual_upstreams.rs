//! Tracks the virtual addresses that applications have connected to without declaring an upstream.
//!
//! A proxy is only configured for the addresses that it has requested, regardless of how many services the mesh
//! contains. Addresses are mapped to services elsewhere.

use std::collections::BTreeMap;
use std::net::IpAddr;

use parking_lot::Mutex;
use weft_catalog::mesh::is_imported_address;
use weft_cluster::{CapacityLimit, LimitUsage};
use weft_proxy::config::TcpOrUnixAddress;
use weft_proxy::egress::is_virtual;
use weft_proxy::plan::ProxySnapshot;

/// Maximum number of addresses for one proxy.
pub(super) const ADDRESSES_MAX: usize = 16_384;
/// Maximum number of addresses per proxy that are waiting for a lookup. Each lookup needs a view, and a scan of the
/// address range would request many addresses.
const UNRESOLVED_MAX: usize = 1_024;

/// Maps virtual addresses to service names. The name is `None` if it has not been looked up yet.
type AddressServices = BTreeMap<IpAddr, Option<String>>;

/// Requested virtual addresses, by proxy id.
#[derive(Default)]
pub(crate) struct RequestedVirtualAddresses(Mutex<BTreeMap<String, AddressServices>>);

impl RequestedVirtualAddresses {
    /// Adds the addresses reported by a proxy, one per line. Returns `true` if any address is new.
    pub(crate) fn add_lines(&self, proxy: &str, lines: &[u8]) -> bool {
        let text = String::from_utf8_lossy(lines);
        let addresses = text.lines().filter_map(|line| line.parse().ok());
        let mut all = self.0.lock();
        let known = all.entry(proxy.to_owned()).or_default();
        let before = known.len();
        let needs_lookup = |address| is_virtual(address) && !is_imported_address(address);
        let mut unresolved = known
            .iter()
            .filter(|(address, name)| name.is_none() && needs_lookup(**address))
            .count();
        for address in addresses {
            if known.contains_key(&address) {
                continue;
            }
            unresolved += usize::from(needs_lookup(address));
            if known.len() >= ADDRESSES_MAX || unresolved > UNRESOLVED_MAX {
                tracing::warn!(reason = "proxy.limit", proxy.id = proxy, net.ip = %address, "too many services are called by virtual address; declare the important ones as upstreams");
                break;
            }
            known.entry(address).or_default();
        }
        known.len() > before
    }

    /// Adds the upstream addresses from a previous agent's snapshot, so that connections do not have to wait for them
    /// again.
    pub(crate) fn inherit(&self, snapshot: &ProxySnapshot) {
        let mut all = self.0.lock();
        for service in snapshot
            .services
            .iter()
            .filter(|service| service.captured.is_some())
        {
            let is_pod = service
                .container
                .as_ref()
                .is_some_and(|container| container.pod.is_some());
            let called = service
                .upstreams
                .iter()
                .filter_map(|upstream| match upstream.bind {
                    TcpOrUnixAddress::Tcp(at) if at.port() == 0 && is_virtual(at.ip()) => {
                        Some((at.ip(), Some(upstream.service().to_string())))
                    }
                    TcpOrUnixAddress::Tcp(at)
                        if is_pod && !at.ip().is_loopback() && !is_virtual(at.ip()) =>
                    {
                        Some((at.ip(), None))
                    }
                    _ => None,
                });
            all.entry(service.id.clone()).or_default().extend(called);
        }
    }

    /// Returns the addresses that a proxy has requested.
    pub(crate) fn addresses(&self, proxy: &str) -> AddressServices {
        self.0.lock().get(proxy).cloned().unwrap_or_default()
    }

    /// Records which service an address belongs to. If `service` is `None`, the address is removed until it is
    /// requested again.
    pub(crate) fn set_service(&self, proxy: &str, address: IpAddr, service: Option<&str>) {
        let mut all = self.0.lock();
        let Some(known) = all.get_mut(proxy) else {
            return;
        };
        match service {
            Some(service) => _ = known.insert(address, Some(service.to_owned())),
            None => _ = known.remove(&address),
        }
    }

    /// Returns the limit usage of the proxy with the most addresses.
    pub(crate) fn limit_usage(&self) -> Option<LimitUsage> {
        let all = self.0.lock();
        let (proxy, known) = all.iter().max_by_key(|(_, known)| known.len())?;
        Some(
            CapacityLimit::VirtualAddresses
                .usage(known.len(), ADDRESSES_MAX)
                .of(proxy),
        )
    }

    /// Drops proxies that are no longer registered.
    pub(crate) fn keep(&self, is_registered: impl Fn(&str) -> bool) {
        self.0.lock().retain(|proxy, _| is_registered(proxy));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_addresses_are_capped_and_removed_with_proxy() {
        let wanted = RequestedVirtualAddresses::default();
        assert!(wanted.add_lines("web", b"240.0.0.1\nnonsense\n240.0.0.2\n"));
        assert!(!wanted.add_lines("web", b"240.0.0.2\n"));
        let [one, two] = ["240.0.0.1", "240.0.0.2"].map(|text| text.parse().expect("an address"));
        wanted.set_service("web", one, Some("db"));
        wanted.set_service("web", two, None);
        assert_eq!(
            wanted.addresses("web"),
            [(one, Some("db".to_owned()))].into()
        );
        let many: String = (0..20_000)
            .map(|n| format!("240.1.{}.{}\n", n / 256, n % 256))
            .collect();
        assert!(wanted.add_lines("web", many.as_bytes()));
        assert_eq!(wanted.addresses("web").len(), 1 + UNRESOLVED_MAX);
        for _ in 0..20 {
            for address in wanted.addresses("web").into_keys() {
                wanted.set_service("web", address, Some("db"));
            }
            wanted.add_lines("web", many.as_bytes());
        }
        assert_eq!(wanted.limit_usage().unwrap().used, ADDRESSES_MAX);
        wanted.keep(|proxy| proxy != "web");
        assert!(wanted.addresses("web").is_empty());
    }
}
