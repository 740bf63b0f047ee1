//! The kinds of explanation steps, with their stable IDs and titles.

use crate::explanation::{ExplainStep, StepVerdict};

/// A kind of step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StepKind {
    pub(crate) id: &'static str,
    pub(crate) title: &'static str,
}

/// Step that checks whether the servers have a leader.
pub(crate) const SERVERS: StepKind = StepKind::new("servers", "Servers");
/// Step for connections from external clients to a gateway.
pub(crate) const CLIENTS: StepKind = StepKind::new("clients", "Clients");
/// Step that checks the catalog registration of the calling service and its proxies.
pub(crate) const CALLER: StepKind = StepKind::new("caller", "Calling service");
/// Step that checks the catalog registration of the destination service and its proxies.
pub(crate) const DESTINATION: StepKind = StepKind::new("destination", "Called service");
/// Step that checks how the calling application reaches the destination.
pub(crate) const UPSTREAM: StepKind = StepKind::new("upstream", "Upstream");
/// Step that checks the protocol that the proxies expect.
pub(crate) const PROTOCOL: StepKind = StepKind::new("protocol", "Protocol");
/// Step that checks routes, splits, redirects and subsets.
pub(crate) const ROUTE: StepKind = StepKind::new("route", "Route");
/// Step that shows the request path after a route has rewritten it.
pub(crate) const REWRITE: StepKind = StepKind::new("rewrite", "Path");
/// Step that reports flapping health checks.
pub(crate) const STABILITY: StepKind = StepKind::new("stability", "Stability");
/// Step that checks leaf certificates, root certificates and clock skew.
pub(crate) const CERTIFICATE: StepKind = StepKind::new("certificate", "Certificates");
/// Step that checks that the proxies of both services are running with the latest configuration.
pub(crate) const PROXIES: StepKind = StepKind::new("proxies", "Proxies");
/// Step that checks for instances that are healthy enough to receive calls.
pub(crate) const INSTANCES: StepKind = StepKind::new("instances", "Instances");
/// Step that checks whether a Compose service name reaches an instance from each of the caller's hosts.
pub(crate) const SCOPE: StepKind = StepKind::new("scope", "Scope");
/// Step that checks network connectivity between the proxies.
pub(crate) const CONNECTION: StepKind = StepKind::new("connection", "Connection");
/// Step that reports a published port of a container that refuses callers on other hosts.
pub(crate) const PUBLISHED_PORT: StepKind = StepKind::new("published_port", "Published port");
/// Step that checks whether intentions allow the call.
pub(crate) const INTENTION: StepKind = StepKind::new("intention", "Intention");
/// Step that checks connection, request and rate limits.
pub(crate) const LIMITS: StepKind = StepKind::new("limits", "Limits");
/// Step that checks the application behind the destination's proxy.
pub(crate) const APPLICATION: StepKind = StepKind::new("application", "Application");
/// Step that shows the result of the probe that an agent just ran.
pub(crate) const PROBE: StepKind = StepKind::new("probe", "Probe");
/// Step that compares current traffic with the preceding minutes.
pub(crate) const COMPARISON: StepKind = StepKind::new("comparison", "Traffic");
/// Step that summarizes the responses of the last minute.
pub(crate) const ANSWER: StepKind = StepKind::new("answer", "Answers");

/// Step that shows a proxy's record of a single request.
pub(crate) const REQUEST: StepKind = StepKind::new("request", "Request");
/// Step that shows one decision that a proxy made about a request.
pub(crate) const TRAIL: StepKind = StepKind::new("trail", "Decision");

/// Step that shows an instance and its checks.
pub(crate) const INSTANCE: StepKind = StepKind::new("instance", "Instance");
/// Step that shows the DNS answer for a service.
pub(crate) const DNS: StepKind = StepKind::new("dns", "DNS");
/// Step that shows which instances receive calls through the mesh.
pub(crate) const MESH: StepKind = StepKind::new("mesh", "Mesh");

/// Step that checks the syntax and domain of a DNS name.
pub(crate) const NAME: StepKind = StepKind::new("name", "Name");
/// Step that checks the resource that a DNS name refers to.
pub(crate) const TARGET: StepKind = StepKind::new("target", "Target");
/// Step that checks whether system resolvers forward DNS queries to their agents.
pub(crate) const RESOLVER: StepKind = StepKind::new("resolver", "Resolver");

/// Step that shows a key in the KV store.
pub(crate) const KEY: StepKind = StepKind::new("key", "Key");
/// Step that checks whether a session holds the lock on a key.
pub(crate) const LOCK: StepKind = StepKind::new("lock", "Lock");
/// Step that shows when the session holding a lock will end.
pub(crate) const SESSION: StepKind = StepKind::new("session", "Session");
/// Step that checks whether a session's node is alive.
pub(crate) const NODE: StepKind = StepKind::new("node", "Node");
/// Step that checks the lock-delay, the period after a session ends during which its locks cannot be acquired.
pub(crate) const DELAY: StepKind = StepKind::new("delay", "Lock-delay");

impl StepKind {
    const fn new(id: &'static str, title: &'static str) -> Self {
        Self { id, title }
    }

    pub(crate) fn ok(self, text: impl Into<String>) -> ExplainStep {
        self.step(StepVerdict::Ok, text.into())
    }

    pub(crate) fn warning(self, text: impl Into<String>) -> ExplainStep {
        self.step(StepVerdict::Warning, text.into())
    }

    pub(crate) fn failed(self, text: impl Into<String>) -> ExplainStep {
        self.step(StepVerdict::Failed, text.into())
    }

    pub(crate) fn skipped(self, text: impl Into<String>) -> ExplainStep {
        self.step(StepVerdict::Skipped, text.into())
    }

    pub(crate) fn unknown(self, text: impl Into<String>) -> ExplainStep {
        self.step(StepVerdict::Unknown, text.into())
    }

    fn step(self, verdict: StepVerdict, text: String) -> ExplainStep {
        ExplainStep {
            kind: self.id,
            id: self.id.to_owned(),
            title: self.title,
            verdict,
            text,
            reason: String::new(),
            entry: None,
            remedy: String::new(),
            is_partial: false,
            is_observed: false,
            is_root_cause: false,
        }
    }
}
