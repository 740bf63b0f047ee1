//! The services that must allow the requests of a proxy, from the extension `builtin/ext-authz`.
//!
//! Owns: which entries apply to which proxy. An extension that cannot be used refuses all requests.
//! Never: reads one from a registration, whose owner could leave it out.

use std::collections::BTreeSet;

use weft_catalog::config_entry::authorization::{ExtAuthz, SIDECARS};
use weft_catalog::config_entry::{ConfigEntryBody, Kind};

use crate::chain::entries::{ChainEntryReader, PROXY_DEFAULTS_ENTRY};
use crate::problem::ProxyProblem;

/// Address of the upstreams that only the proxy itself calls.
pub(crate) const NO_LISTENER: &str = "0.0.0.0";

/// The authorizers of `service`, whose proxy has the service kind `kind`; `None`: its entries are not known yet.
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
                // With `proxy-defaults`, the service would have to ask itself about each question.
                Ok(read)
                    if read
                        .config
                        .service()
                        .is_some_and(|name| name.eq_ignore_ascii_case(service)) => {}
                Ok(read) if read.proxy_type == kind => found.push(read.config),
                // Sidecars are the default, which is easily forgotten in a gateway's own entry.
                Ok(read) if entry.kind == Kind::ServiceDefaults && read.proxy_type == SIDECARS => {
                    found.push(read.config)
                }
                Ok(_) => {}
            }
        }
    }
    Some(found)
}

/// Makes authorizers at one of these ports of the machine refuse all requests. A token for one service can write its
/// `service-defaults`, and must not reach the agent or another application that way.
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

/// The services of the mesh among `authorizers`, in lower case.
pub(crate) fn services<'a>(
    authorizers: impl IntoIterator<Item = &'a ExtAuthz>,
) -> BTreeSet<String> {
    let names = authorizers.into_iter().filter_map(ExtAuthz::service);
    names.map(str::to_ascii_lowercase).collect()
}

/// The problem that an authorization service does not have an HTTP protocol.
pub(crate) fn protocol_problem(service: &str) -> ProxyProblem {
    let what = format!(
        "requests that {service} has to authorize are refused: set the Protocol http or grpc in its service-defaults"
    );
    ProxyProblem::new("authz.settings", what)
}
