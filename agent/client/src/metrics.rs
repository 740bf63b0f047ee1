//! Metrics of the client role.
//!
//! The counters are registered once. Label values never come from user input.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Counters of the client role.
#[derive(Debug, Default)]
pub(crate) struct ClientMetrics {
    calls: Family<CallKindLabel, Counter>,
    failures: Family<FailureReasonLabel, Counter>,
    dial_failures: Family<FailureReasonLabel, Counter>,
    pub(crate) retries: Counter,
    pub(crate) shared_reads: Counter,
    pub(crate) shared_writes: Counter,
    pub(crate) rebalances: Counter,
    pub(crate) in_flight: Gauge,
    pub(crate) connections: Gauge,
    pub(crate) servers: Gauge,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CallKindLabel {
    kind: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct FailureReasonLabel {
    reason: &'static str,
}

impl ClientMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        // Create this series before the first failure, so that its rate is 0 and not missing.
        drop(self.failures.get_or_create(&FailureReasonLabel {
            reason: "no_servers",
        }));
        registry.register(
            "weft_rpc_client_calls",
            "Calls to the servers, by kind: forwarded HTTP requests, or the agent's own (typed)",
            self.calls.clone(),
        );
        registry.register(
            "weft_rpc_client_failures",
            "Calls that got no response, by reason",
            self.failures.clone(),
        );
        registry.register(
            "weft_rpc_client_dial_failures",
            "Failed attempts to connect to a server, by reason",
            self.dial_failures.clone(),
        );
        registry.register(
            "weft_rpc_client_retries",
            "Retries of calls, with the same server or another one",
            self.retries.clone(),
        );
        registry.register(
            "weft_rpc_client_shared_reads",
            "Forwarded reads that were sent to a server together with others",
            self.shared_reads.clone(),
        );
        registry.register(
            "weft_rpc_client_shared_writes",
            "Forwarded writes that were sent to a server together with others",
            self.shared_writes.clone(),
        );
        registry.register(
            "weft_rpc_client_rebalances",
            "Times that a new random order of the servers was chosen",
            self.rebalances.clone(),
        );
        registry.register(
            "weft_rpc_client_in_flight",
            "Calls in flight",
            self.in_flight.clone(),
        );
        registry.register(
            "weft_rpc_client_connections",
            "Open connections to servers",
            self.connections.clone(),
        );
        registry.register(
            "weft_rpc_client_servers",
            "Known servers",
            self.servers.clone(),
        );
    }

    pub(crate) fn call(&self, kind: &'static str) {
        self.calls.get_or_create(&CallKindLabel { kind }).inc();
    }

    pub(crate) fn failed(&self, reason: &'static str) {
        self.failures
            .get_or_create(&FailureReasonLabel { reason })
            .inc();
    }

    pub(crate) fn dial_failed(&self, reason: &'static str) {
        self.dial_failures
            .get_or_create(&FailureReasonLabel { reason })
            .inc();
    }
}
