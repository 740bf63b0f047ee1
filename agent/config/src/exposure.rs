//! Rejects configurations that would send plaintext traffic over the network.
//!
//! Loopback listeners need no protection. Every other listener needs encryption or an explicit opt-in. This module only
//! examines the configuration and opens no sockets.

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
    /// Advice on how to protect the listener, or which setting allows it to run unprotected.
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

/// Exit code used when the configuration prevents startup (`EX_CONFIG` in sysexits.h).
pub const EXIT_CONFIG: u8 = 78;

const FIX_KEYS: &str = "weft init   (creates keys and configuration), or allow it explicitly: allow_unencrypted = true";
const FIX_HTTP: &str = "listen on 127.0.0.1 or a unix:// socket, use ports.https with tls.https, or allow it explicitly: allow_open_http = true";

/// Returns the listeners that would send plaintext beyond this host without an explicit opt-in. The agent may start
/// only if the result is empty.
#[must_use]
pub fn exposed_listeners(config: &RuntimeConfig) -> Vec<ExposedListener> {
    let mut out = Vec::new();
    // `-dev` persists nothing and is intended for experiments and tests, which often run in containers. Every address
    // is therefore allowed, with a warning.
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

/// Predicts the result of [`exposed_listeners`] at startup. `gets_keys` is true if a join token will have provided the
/// keys for gossip and RPC by then.
#[must_use]
pub fn exposed_after_join(config: &RuntimeConfig, gets_keys: bool) -> Vec<ExposedListener> {
    let mut all = exposed_listeners(config);
    all.retain(|listener| !(gets_keys && listener.fix == FIX_KEYS));
    all
}

/// Returns `true` if ACLs are enabled with a default policy of deny. The API then requires a token, so plain HTTP,
/// which is common in Consul configurations, only produces a warning.
fn denies_by_default(config: &RuntimeConfig) -> bool {
    config.acl.enabled && config.acl.default_policy == AclDefaultPolicy::Deny
}

/// Returns warnings about plaintext listeners that a setting or `-dev` allows. They are shown at every start, in
/// metrics and in the UI.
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

/// Returns the non-loopback API listeners that do not use TLS. ACLs do not make them safe, because requests contain
/// tokens.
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

/// Returns `true` for 127.0.0.0/8 and ::1, including IPv4-mapped loopback addresses.
fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}
