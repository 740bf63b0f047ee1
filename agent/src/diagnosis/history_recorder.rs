//! Records baseline data for diagnostics, so that even the first `weft check` covers the last few minutes.
//!
//! Counters are sampled periodically, and the machine's addresses are recorded on startup. The data is evaluated by
//! `weft_diagnostics`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use weft_base::platform;
use weft_config::RuntimeConfig;
use weft_config::address_template::InterfaceAddress;
use weft_diagnostics::{
    AgentHistory, CounterHistory, CounterSeries, CounterTotals, MachineAddresses, REFUSED_GOSSIP,
    SAMPLE_INTERVAL, START_PERIOD,
};
use weft_gossip::Gossip;
use weft_http::MetricSample;
use weft_local::LocalState;
use weft_proto::clock::Clock;

use super::resolver_watch::ResolverWatch;

pub(crate) struct HistoryRecorder {
    registry: Arc<Mutex<Registry>>,
    gossip: Arc<Gossip>,
    local: LocalState,
    counters: Mutex<CounterHistory>,
    resolver: ResolverWatch,
    /// Network interfaces that had the agent's addresses at startup. An address behind NAT does not appear on any
    /// interface.
    own_interfaces: Option<Vec<InterfaceAddress>>,
}

impl HistoryRecorder {
    pub(crate) fn new(
        config: &RuntimeConfig,
        registry: Arc<Mutex<Registry>>,
        gossip: Arc<Gossip>,
        local: LocalState,
    ) -> Self {
        let network = &config.network;
        let own = [network.advertise, network.bind, network.serf_lan.ip()];
        let own_interfaces = platform::network_interfaces().ok().map(|all| {
            all.into_iter()
                .filter(|interface| own.contains(&interface.address))
                .collect()
        });
        Self {
            registry,
            gossip,
            local,
            counters: Mutex::default(),
            resolver: ResolverWatch::new(config),
            own_interfaces,
        }
    }

    /// Samples the counters and monitors the system resolver. Never returns.
    pub(crate) async fn run(&self, clock: &dyn Clock) {
        let sampling = async {
            let mut answered_before = 0.0;
            loop {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
                let totals = self.totals();
                self.counters.lock().sample(&totals);
                let answered = answered_queries(&totals);
                if answered > std::mem::replace(&mut answered_before, answered) {
                    self.resolver.note_queries();
                }
            }
        };
        tokio::join!(sampling, self.resolver.run(clock));
    }

    /// Returns the history recorded so far, omitting services and instances for which `is_visible` returns `false`.
    pub(super) fn history(&self, is_visible: &dyn Fn(&str) -> bool) -> AgentHistory {
        let totals = self.totals();
        let mut counters = self.counters.lock().until(&totals);
        counters.retain(|counter| {
            counter
                .series
                .labels
                .get("destination")
                .is_none_or(|service| is_visible(service))
        });
        let starting = self.local.starting_instances(START_PERIOD).into_iter();
        let interfaces = self
            .own_interfaces
            .as_ref()
            .zip(platform::network_interfaces().ok());
        AgentHistory {
            counters,
            has_just_started: !self.counters.lock().has_samples(),
            starting_instances: starting.filter(|id| is_visible(id)).collect(),
            is_sync_working: !self.local.has_sync_failed(),
            resolver_has_forwarded: self.resolver.has_forwarded(),
            addresses: interfaces.map(|(own, present)| compare_addresses(own, &present)),
        }
    }

    fn totals(&self) -> CounterTotals {
        let mut text = String::new();
        // Writing to a String cannot fail.
        let _ = prometheus_client::encoding::text::encode(&mut text, &self.registry.lock());
        let recorded = text.lines().filter(|line| {
            line.split(['{', ' '])
                .next()
                .is_some_and(CounterHistory::records)
        });
        let counters = recorded
            .filter_map(MetricSample::parse)
            .filter_map(|sample| {
                Some((
                    series(sample.name, sample.labels),
                    sample.value.parse().ok()?,
                ))
            });
        let senders = self
            .gossip
            .metrics()
            .refused_senders()
            .into_iter()
            .map(|sender| {
                let labels = vec![
                    ("cause", sender.cause.to_owned()),
                    ("sender", sender.address.to_string()),
                ];
                (series(REFUSED_GOSSIP, labels), sender.frames as f64)
            });
        counters.chain(senders).collect()
    }
}

fn series(name: &str, labels: Vec<(&str, String)>) -> CounterSeries {
    let labels = labels
        .into_iter()
        .map(|(label, value)| (label.to_owned(), value));
    CounterSeries {
        name: name.to_owned(),
        labels: labels.collect(),
    }
}

fn answered_queries(totals: &CounterTotals) -> f64 {
    let answered = series(
        "weft_dns_queries_total",
        vec![("rcode", "noerror".to_owned())],
    );
    totals.get(&answered).copied().unwrap_or_default()
}

fn compare_addresses(own: &[InterfaceAddress], present: &[InterfaceAddress]) -> MachineAddresses {
    let lost = own
        .iter()
        .filter(|old| present.iter().all(|new| new.address != old.address));
    let successors = |is_successor: fn(&InterfaceAddress, &InterfaceAddress) -> bool| {
        let usable = present.iter().filter(
            |new| !matches!(new.address, IpAddr::V6(address) if address.is_unicast_link_local()),
        );
        let found = usable.filter(|new| {
            lost.clone()
                .any(|old| old.address.is_ipv4() == new.address.is_ipv4() && is_successor(old, new))
        });
        found.map(|new| new.address).collect::<BTreeSet<_>>()
    };
    let mut present = successors(|old, new| old.name == new.name);
    if present.is_empty() {
        present = successors(|_, new| new.has_default_route);
    }
    MachineAddresses {
        lost: lost.map(|old| old.address).collect(),
        present,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interface(name: &str, address: &str) -> InterfaceAddress {
        InterfaceAddress {
            name: name.to_owned(),
            address: address.parse().unwrap(),
            prefix: 24,
            up: true,
            link_flags: 0,
            has_default_route: name != "docker0",
        }
    }

    #[test]
    fn compare_addresses_reports_lost_address_and_replacement() {
        let own = [interface("eth0", "10.0.0.21")];
        assert_eq!(compare_addresses(&own, &own), MachineAddresses::default());
        for name in ["eth0", "wlan0"] {
            let present = [
                interface(name, "10.0.0.121"),
                interface("eth0", "fe80::1"),
                interface("docker0", "172.17.0.1"),
            ];
            let expected = MachineAddresses {
                lost: [own[0].address].into(),
                present: [present[0].address].into(),
            };
            assert_eq!(compare_addresses(&own, &present), expected);
            assert_eq!(
                compare_addresses(&[], &present),
                MachineAddresses::default(),
                "behind NAT"
            );
        }
    }
}
