//! Refuses configurations that would send clear text to the network. Listeners on loopback need no protection; all
//! others need encryption or explicit permission.
//!
//! Owns: this rule and its error messages.
//! Never: opens a socket; it only examines the configuration.

use std::fmt;
use std::net::IpAddr;

use super::problem::{AgentConfigProblem, ProblemCode};
use super::runtime::{AclDefaultPolicy, ListenAddr, RuntimeConfig};

/// A listener that would be open to the network. The process exits with [`EXIT_CONFIG`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExposedListener {
    /// Stable reason id: `exposure.gossip`, `exposure.rpc`, `exposure.http`, `exposure.grpc`.
    pub reason: &'static str,
    pub message: String,
    /// How to protect the listener, and which setting permits it as it is.
    pub fix: &'static str,
}

impl fmt::Display for ExposedListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "error[{}]: {}\n  reason: {}\n  fix: {}",
            ProblemCode::Exposed.id(),
            self.message,
            self.reason,
            self.fix
        )
    }
}

/// Exit code of a refused start (`EX_CONFIG` of sysexits.h).
pub const EXIT_CONFIG: u8 = 78;

const FIX_KEYS: &str = "weft init   (creates keys and configuration), or allow it explicitly: allow_unencrypted = true";
const FIX_HTTP: &str = "listen on 127.0.0.1 or a unix:// socket, use ports.https with tls.https, or allow it explicitly: allow_open_http = true";

/// Listeners that would send clear text beyond this host without explicit permission. The agent may start only if there
/// are none.
#[must_use]
pub fn exposed_listeners(config: &RuntimeConfig) -> Vec<ExposedListener> {
    let mut out = Vec::new();
    // `-dev` stores nothing and is meant for trials and tests, which often run in containers: every address is allowed,
    // with a warning.
    if config.dev {
        return out;
    }
    if !config.allow_unencrypted {
        out.extend(gossip(config));
        out.extend(rpc(config));
    }
    if !config.allow_open_http && !denies_by_default(config) {
        out.extend(open_listeners(config));
    }
    out
}

/// What [`exposed_listeners`] will find at the start. `gets_keys`: a join token protects gossip and RPC by then.
#[must_use]
pub fn exposed_after_join(config: &RuntimeConfig, gets_keys: bool) -> Vec<ExposedListener> {
    let mut all = exposed_listeners(config);
    all.retain(|listener| !(gets_keys && listener.fix == FIX_KEYS));
    all
}

/// Then the API is not open to all, so plain HTTP, as in Consul's usual configurations, gets only a warning.
fn denies_by_default(config: &RuntimeConfig) -> bool {
    config.acl.enabled && config.acl.default_policy == AclDefaultPolicy::Deny
}

/// Warnings about clear text that a setting or `-dev` permits: shown at every start, in metrics and in the UI.
#[must_use]
pub fn exposure_warnings(config: &RuntimeConfig) -> Vec<AgentConfigProblem> {
    let mut out = Vec::new();
    let mut warn = |refusals: Vec<ExposedListener>, by: &str| {
        out.extend(refusals.into_iter().map(|r| {
            AgentConfigProblem::new(
                ProblemCode::Advice,
                format!("{}; allowed by {by}", r.message),
            )
        }));
    };
    let allowed_by = |set: bool, setting: &'static str| match (set, config.dev) {
        (true, _) => Some(setting),
        (false, true) => Some("-dev"),
        (false, false) => None,
    };
    if let Some(by) = allowed_by(config.allow_unencrypted, "allow_unencrypted = true") {
        warn(gossip(config).into_iter().chain(rpc(config)).collect(), by);
    }
    let by_acls = denies_by_default(config).then_some("acl.default_policy = \"deny\"");
    if let Some(by) = allowed_by(config.allow_open_http, "allow_open_http = true").or(by_acls) {
        warn(open_listeners(config), by);
    }
    out
}

fn gossip(config: &RuntimeConfig) -> Option<ExposedListener> {
    let wan = config.network.serf_wan.filter(|_| config.server);
    let addresses = [Some(config.network.serf_lan), wan];
    let mut open = addresses.into_iter().flatten();
    let address = open.find(|address| !is_loopback(address.ip()))?;
    let encrypted = config.gossip.key.is_some()
        && config.gossip.verify_incoming
        && config.gossip.verify_outgoing;
    let message = format!(
        "gossip would be in clear text on {address}: {}",
        match &config.gossip.key {
            None => "encrypt is not set",
            Some(_) => "encrypt_verify_incoming or encrypt_verify_outgoing is false",
        }
    );
    (!encrypted).then_some(ExposedListener {
        reason: "exposure.gossip",
        message,
        fix: FIX_KEYS,
    })
}

fn rpc(config: &RuntimeConfig) -> Option<ExposedListener> {
    let tls = &config.tls.internal_rpc;
    if !config.server {
        let address = config.network.rpc.ip();
        let encrypted = tls.has_roots() && tls.verify_outgoing;
        return (!encrypted && !is_loopback(address)).then(|| ExposedListener {
            reason: "exposure.rpc",
            message: format!(
                "calls to the servers would be in clear text from {address}: tls.internal_rpc has \
                 no ca_file, or verify_outgoing is not true"
            ),
            fix: FIX_KEYS,
        });
    }
    let encrypted =
        tls.has_certificate() && tls.has_roots() && tls.verify_incoming && tls.verify_outgoing;
    let address = config.network.rpc;
    let missing = if tls.has_certificate() && tls.has_roots() {
        "tls.internal_rpc.verify_incoming and verify_outgoing are not both true"
    } else {
        "tls.internal_rpc has no ca_file, cert_file and key_file"
    };
    let message = format!("server RPC would be open on {address}: {missing}");
    (!encrypted && !is_loopback(address.ip())).then_some(ExposedListener {
        reason: "exposure.rpc",
        message,
        fix: FIX_KEYS,
    })
}

/// Listeners of the API without TLS. ACLs do not make them safe, because requests contain tokens.
fn open_listeners(config: &RuntimeConfig) -> Vec<ExposedListener> {
    let (state, cause) = match (config.acl.enabled, config.acl.default_policy) {
        (false, _) => ("open to everybody", "without TLS or ACLs"),
        (true, AclDefaultPolicy::Allow) => (
            "open to everybody",
            "without TLS, and with acl.default_policy = \"allow\"",
        ),
        (true, AclDefaultPolicy::Deny) => ("in clear text", "with the tokens of its requests"),
    };
    let is_beyond = |listener: &&ListenAddr| matches!(listener, ListenAddr::Ip(address) if !is_loopback(address.ip()));
    let listeners = [
        ("exposure.http", "the HTTP API", &config.network.http),
        ("exposure.grpc", "gRPC", &config.network.grpc),
    ];
    let mut out = Vec::new();
    for (reason, what, addresses) in listeners {
        out.extend(
            addresses
                .iter()
                .filter(is_beyond)
                .map(|listener| ExposedListener {
                    reason,
                    message: format!("{what} would be {state} on {listener}, {cause}"),
                    fix: FIX_HTTP,
                }),
        );
    }
    out
}

/// Whether the address is in 127.0.0.0/8 or is ::1, also when written as an IPv4-mapped IPv6 address.
fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}
