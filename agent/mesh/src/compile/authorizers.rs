//! Reads the external authorizers of a proxy from the `builtin/ext-authz` extension in config entries.
//!
//! An invalid extension denies all requests. Extensions are never read from a registration, because its owner could
//! omit them to bypass authorization.

use std::collections::BTreeSet;

use weft_catalog::config_entry::authorization::{ExtAuthz, SIDECARS};
use weft_catalog::config_entry::{ConfigEntryBody, Kind};

use crate::chain::entries::{ChainEntryReader, PROXY_DEFAULTS_ENTRY};
use crate::problem::ProxyProblem;

/// Placeholder address for upstreams that only the proxy itself uses.
pub(crate) const NO_LISTENER: &str = "0.0.0.0";

/// Returns the authorizers of `service`, or `None` if its config entries have not been loaded yet. `kind` is the
/// service kind of the proxy.
pub(crate) fn of_service(
    service: &str,
    kind: &str,
    fetch: &mut ChainEntryReader<'_>,
    problems: &mut Vec<ProxyProblem>,
) -> Option<Vec<ExtAuthz>> {
    let entries = [
        fetch(Kind::ProxyDefaults, PROXY_DEFAULTS_ENTRY),
        fetch(Kind::ServiceDefaults, service),
    ];
    let mut found = Vec::new();
    for entry in entries {
        let Some(entry) = entry? else { continue };
        let extensions = match &entry.body {
            ConfigEntryBody::ProxyDefaults(defaults) => &defaults.envoy_extensions,
            ConfigEntryBody::ServiceDefaults(defaults) => &defaults.envoy_extensions,
            _ => continue,
        };
        for read in extensions
            .iter()
            .filter_map(|extension| extension.authorization())
        {
            match read {
                Err(why) => {
                    let what = format!(
                        "{} {}: all requests are refused, because builtin/ext-authz is invalid: {why}",
                        entry.kind, entry.name
                    );
                    problems.push(ProxyProblem::new("authz.settings", what));
                    found.push(ExtAuthz::default());
                }
                // Skip the authorizer for the authorization service itself. With `proxy-defaults`, that service would
                // otherwise call itself for every request.
                Ok(read)
                    if read
                        .config
                        .service()
                        .is_some_and(|name| name.eq_ignore_ascii_case(service)) => {}
                Ok(read) if read.proxy_type == kind => found.push(read.config),
                // The proxy type defaults to sidecars and is easy to omit in a gateway's `service-defaults`, so apply
                // the extension anyway.
                Ok(read) if entry.kind == Kind::ServiceDefaults && read.proxy_type == SIDECARS => {
                    found.push(read.config)
                }
                Ok(_) => {}
            }
        }
    }
    Some(found)
}

/// Replaces authorizers that point to a `reserved` local port with an authorizer that denies all requests. A token for
/// one service can write that service's `service-defaults`, and must not be able to use them to reach the agent or
/// another application.
pub(crate) fn refuse_ports(
    authorizers: &mut [ExtAuthz],
    reserved: &BTreeSet<u16>,
    problems: &mut Vec<ProxyProblem>,
) {
    for authorizer in authorizers {
        let address = authorizer.target().and_then(|target| target.address());
        if let Some(address) = address.filter(|address| reserved.contains(&address.port())) {
            let what = format!(
                "all requests are refused: Target.URI {address} of builtin/ext-authz belongs to the agent or to another service of the mesh; use Target.Service"
            );
            problems.push(ProxyProblem::new("authz.settings", what));
            *authorizer = ExtAuthz::default();
        }
    }
}

/// Returns the lowercase names of the mesh services referenced by `authorizers`.
pub(crate) fn services<'a>(
    authorizers: impl IntoIterator<Item = &'a ExtAuthz>,
) -> BTreeSet<String> {
    let names = authorizers.into_iter().filter_map(ExtAuthz::service);
    names.map(str::to_ascii_lowercase).collect()
}

/// Builds the problem reported when an authorization service does not use an HTTP-based protocol.
pub(crate) fn protocol_problem(service: &str) -> ProxyProblem {
    let what = format!(
        "requests that {service} has to authorize are refused: set the Protocol http or grpc in its service-defaults"
    );
    ProxyProblem::new("authz.settings", what)
}
