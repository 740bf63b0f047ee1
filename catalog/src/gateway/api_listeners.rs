//! Resolves the listeners of an `api-gateway`, with their bound routes and certificates.
//!
//! Also groups listeners that share a port, and detects problems that prevent a listener from being served. Route rules
//! are translated in [`super::http_rules`].
//!
//! See the Consul docs, "API gateway".

use std::collections::BTreeMap;
use std::sync::Arc;

use super::bind::{CertificateState, GatewayFacts};
use super::hostname::normalise;
use super::route::GatewayRoute;
use super::route::RouteBody;
use super::{ConditionResource, GatewayCondition};
use crate::config_entry::api_gateway::{
    ALL_CLIENTS, ApiGateway, ApiListener, ConfigEntryReference, NO_CLIENTS,
};
use crate::config_entry::{Kind, ParsedConfigEntry};

/// Error message for a listener that is configured with `SDS`, which weft does not support.
pub(super) const NO_SDS: &str =
    "SDS: certificates cannot be fetched from a secret discovery service, so no client can connect";

/// A gateway listener with its resolved routes and certificates.
#[derive(Clone, Debug)]
pub(super) struct ListenerState<'a> {
    pub(super) listener: &'a ApiListener,
    /// The listener's host name, normalized by `normalise`.
    pub(super) hostname: String,
    pub(super) has_tls: bool,
    /// Accepted routes, sorted by kind and name.
    pub(super) routes: Vec<GatewayRoute<'a>>,
    /// HTTP routes that were not accepted. Matching requests receive an error rather than falling through to a broader
    /// rule, which may be less restrictive.
    pub(super) refused_routes: Vec<GatewayRoute<'a>>,
    /// Kind and name of the listener's usable certificates.
    pub(super) certificates: Vec<(Kind, String)>,
    /// The config entry with the CA certificates that verify clients, or `None` if client certificates are not
    /// required.
    pub(super) client_authority: Option<(Kind, String)>,
    /// Error messages about the listener's unusable certificates.
    pub(super) certificate_problems: Vec<String>,
    /// Description of the conflict, if any, that prevents the listener from being served on its port.
    pub(super) conflict: Option<String>,
}

/// The listeners of a gateway, in the order in which the config entry lists them.
#[derive(Clone, Debug)]
pub(super) struct ApiGatewayListeners<'a> {
    pub(super) entry: &'a ParsedConfigEntry,
    pub(super) gateway: &'a ApiGateway,
    pub(super) states: Vec<ListenerState<'a>>,
    /// Indexes into `states`, grouped by port, protocol and host name. Each group is served as a single listener.
    pub(super) groups: Vec<Vec<usize>>,
}

impl<'a> ApiGatewayListeners<'a> {
    pub(super) fn new(
        entry: &'a ParsedConfigEntry,
        gateway: &'a ApiGateway,
        routes: &'a [Arc<ParsedConfigEntry>],
        facts: &dyn GatewayFacts,
    ) -> Self {
        let states = gateway.listeners.iter().map(|listener| {
            let has_tls = gateway.has_tls(listener);
            let authority = if has_tls {
                client_authority(gateway, listener, facts)
            } else {
                Ok(None)
            };
            let (certificates, certificate_problems) = match &authority {
                Ok(_) if has_tls => usable_certificates(gateway, listener, facts),
                Ok(_) => Default::default(),
                // If client validation is unusable, serve no certificate, so that no client can connect.
                Err(why) => (Vec::new(), vec![format!("FrontendTLS: {why}")]),
            };
            ListenerState {
                listener,
                hostname: normalise(&listener.hostname),
                has_tls,
                routes: Vec::new(),
                refused_routes: Vec::new(),
                certificates,
                client_authority: authority.unwrap_or_default(),
                certificate_problems,
                conflict: None,
            }
        });
        let mut listeners = Self {
            entry,
            gateway,
            states: states.collect(),
            groups: Vec::new(),
        };
        listeners.add_routes(routes, facts);
        listeners.group();
        listeners.find_conflicts();
        listeners
    }

    fn add_routes(&mut self, routes: &'a [Arc<ParsedConfigEntry>], facts: &dyn GatewayFacts) {
        let routes = routes.iter().filter_map(|entry| GatewayRoute::new(entry));
        let name = &self.entry.name;
        let mut routes: Vec<GatewayRoute<'a>> = routes
            .filter(|route| route.parents_of(name).next().is_some())
            .collect();
        routes.sort_by(|a, b| (a.entry.kind, &a.entry.name).cmp(&(b.entry.kind, &b.entry.name)));
        for route in routes {
            let is_accepted = route.refusal(facts).is_none();
            for state in &mut self.states {
                let sections = route.parents_of(name).map(|parent| &parent.section_name);
                let mut sections =
                    sections.filter(|section| section_matches(section, state.listener));
                let is_wanted = sections.next().is_some();
                if is_wanted && route.mismatch(state.listener, &state.hostname).is_none() {
                    match route.body {
                        _ if is_accepted => state.routes.push(route),
                        RouteBody::Http(body) if body.check_size().is_ok() => {
                            state.refused_routes.push(route)
                        }
                        _ => {}
                    }
                }
            }
        }
    }

    fn group(&mut self) {
        let mut known: BTreeMap<(u32, &str, &str), usize> = BTreeMap::new();
        for (at, state) in self.states.iter().enumerate() {
            let listener = state.listener;
            let key = (listener.port, &*listener.protocol, &*state.hostname);
            let group = *known.entry(key).or_insert(self.groups.len());
            match self.groups.get_mut(group) {
                Some(group) => group.push(at),
                None => self.groups.push(vec![at]),
            }
        }
    }

    /// Marks listeners that conflict on a port. The listeners of a port must use the first listener's protocol and must
    /// agree on whether to use TLS. A TCP port can have only one route. Entries written by older versions may violate
    /// these rules.
    fn find_conflicts(&mut self) {
        let mut ports: BTreeMap<u32, (&ApiListener, bool)> = BTreeMap::new();
        for state in &self.states {
            let port = ports.entry(state.listener.port);
            let (first, has_tls) = port.or_insert((state.listener, false));
            *has_tls |= state.has_tls && first.protocol == state.listener.protocol;
        }
        for group in &self.groups {
            let members = || group.iter().filter_map(|at| self.states.get(*at));
            let Some(one) = members().next() else {
                continue;
            };
            let port = one.listener.port;
            let Some((first, port_has_tls)) = ports.get(&port) else {
                continue;
            };
            let is_tcp = one.listener.protocol == "tcp";
            if self.gateway.differ_by_server_name(first, one.listener) {
                continue;
            }
            let conflict = if first.protocol != one.listener.protocol {
                let name = &first.name;
                let protocol = &first.protocol;
                format!(
                    "port {port} is also used by listener {name:?}, whose protocol is {protocol}"
                )
            } else if *port_has_tls && !members().any(|state| state.has_tls) {
                format!("another listener of port {port} uses TLS, so this listener needs TLS too")
            } else if is_tcp && self.routes_of(group).len() > 1 {
                let routes = self.routes_of(group);
                let names = routes.iter().map(|route| route.entry.name.as_str());
                let names: Vec<&str> = names.collect();
                format!(
                    "a tcp listener forwards to one route, but several routes refer to it: {}. Its port is closed",
                    names.join(", ")
                )
            } else {
                continue;
            };
            for at in group {
                if let Some(state) = self.states.get_mut(*at) {
                    state.conflict = Some(conflict.clone());
                }
            }
        }
    }

    /// Returns the routes of a listener group, deduplicated and sorted by kind and name.
    pub(super) fn routes_of(&self, group: &[usize]) -> Vec<GatewayRoute<'a>> {
        let states = group.iter().filter_map(|at| self.states.get(*at));
        let routes = states.flat_map(|state| &state.routes);
        let sorted: BTreeMap<(Kind, &str), GatewayRoute<'a>> = routes
            .map(|route| ((route.entry.kind, route.entry.name.as_str()), *route))
            .collect();
        sorted.into_values().collect()
    }

    /// Returns the gateway's `Status.Conditions`.
    pub(super) fn conditions(&self) -> Vec<GatewayCondition> {
        let gateway = self.entry.name.as_str();
        let broken = self.states.iter();
        let broken = broken.filter(|state| !state.certificate_problems.is_empty());
        let broken: Vec<&str> = broken.map(|state| state.listener.name.as_str()).collect();
        let accepted = match broken[..] {
            [] => GatewayCondition::new(
                "Accepted",
                true,
                "Accepted",
                "the gateway can be served",
                ConditionResource::NONE,
            ),
            _ => GatewayCondition::new(
                "Accepted",
                false,
                "InvalidCertificates",
                format!(
                    "certificates of these listeners cannot be used: {}. The others are served",
                    broken.join(", ")
                ),
                ConditionResource::NONE,
            ),
        };
        let mut out = vec![accepted];
        for state in &self.states {
            let listener = ConditionResource {
                kind: Kind::ApiGateway.as_str(),
                name: gateway,
                section: &state.listener.name,
            };
            out.push(match &state.certificate_problems[..] {
                [] => GatewayCondition::new(
                    "ResolvedRefs",
                    true,
                    "ResolvedRefs",
                    "all references can be used",
                    listener,
                ),
                problems => GatewayCondition::new(
                    "ResolvedRefs",
                    false,
                    "InvalidCertificateRef",
                    problems.join("; "),
                    listener,
                ),
            });
            out.push(match &state.conflict {
                None => GatewayCondition::new(
                    "Conflicted",
                    false,
                    "NoConflict",
                    "the listener has no conflict",
                    listener,
                ),
                Some(conflict) => GatewayCondition::new(
                    "Conflicted",
                    true,
                    "RouteConflict",
                    conflict.clone(),
                    listener,
                ),
            });
        }
        out
    }
}

/// Checks that a gateway listener that matches the `SectionName` `section` accepts `route`. The error explains why no
/// listener accepts it.
pub(super) fn check_parent(
    entry: &ParsedConfigEntry,
    gateway: &ApiGateway,
    route: GatewayRoute<'_>,
    section: &str,
) -> Result<(), String> {
    let mut why = None;
    let mut listeners = gateway.listeners.iter();
    let is_accepted = listeners.any(|listener| {
        if !section_matches(section, listener) {
            return false;
        }
        let mismatch = route.mismatch(listener, &normalise(&listener.hostname));
        let is_accepted = mismatch.is_none();
        why = why.take().or(mismatch);
        is_accepted
    });
    if is_accepted {
        return Ok(());
    }
    Err(why.unwrap_or_else(|| match section {
        "" => format!("gateway {:?} has no listener", entry.name),
        section => format!("gateway {:?} has no listener {section:?}", entry.name),
    }))
}

/// Returns `true` if a parent reference's `SectionName` selects `listener`. An empty name selects all listeners.
fn section_matches(section: &str, listener: &ApiListener) -> bool {
    section.is_empty() || section == listener.name
}

/// Returns the config entry with the CA certificates that verify the listener's clients, or `None` if client
/// certificates are not required. Returns an error message if the settings prevent all clients from connecting.
fn client_authority(
    gateway: &ApiGateway,
    listener: &ApiListener,
    facts: &dyn GatewayFacts,
) -> Result<Option<(Kind, String)>, String> {
    let Some(validation) = gateway.client_validation(listener.port) else {
        return Ok(None);
    };
    match &*validation.mode {
        ALL_CLIENTS => return Ok(None),
        NO_CLIENTS => return Err(format!("{NO_CLIENTS} refuses all clients")),
        _ => {}
    }
    let Some(reference) = validation.ca_certificates.first() else {
        return Err("CACertificateRefs names no certificate, so no client can connect".to_owned());
    };
    let kind = &reference.kind;
    let name = &reference.name;
    let parsed = Kind::parse(kind).ok().filter(|kind| {
        let kinds = [Kind::FileSystemCertificate, Kind::InlineCertificate];
        kinds.contains(kind)
    });
    let why = match parsed.map(|kind| (kind, facts.authority(kind, name))) {
        Some((kind, CertificateState::Usable)) => return Ok(Some((kind, name.clone()))),
        Some((_, CertificateState::Invalid)) => "has no valid certificate",
        Some((_, CertificateState::Missing)) => "does not exist",
        None => "has no CA certificates",
    };
    Err(format!("{kind} {name:?} {why}, so no client can connect"))
}

/// Returns the certificates that a listener can serve, and an error message for each unusable certificate.
fn usable_certificates(
    gateway: &ApiGateway,
    listener: &ApiListener,
    facts: &dyn GatewayFacts,
) -> (Vec<(Kind, String)>, Vec<String>) {
    let mut problems = Vec::new();
    if gateway.tls.sds.is_some() || listener.tls.sds.is_some() {
        problems.push(NO_SDS.to_owned());
    }
    let mut usable = Vec::new();
    for reference in &listener.tls.certificates {
        match certificate(reference, facts) {
            Ok(certificate) if usable.contains(&certificate) => {}
            Ok(certificate) => usable.push(certificate),
            Err(problem) => problems.push(problem),
        }
    }
    (usable, problems)
}

fn certificate(
    reference: &ConfigEntryReference,
    facts: &dyn GatewayFacts,
) -> Result<(Kind, String), String> {
    let kind = &reference.kind;
    let name = &reference.name;
    let parsed = Kind::parse(kind).ok();
    let parsed = parsed.filter(|kind| kind.is_certificate());
    let state = parsed.map(|kind| (kind, facts.certificate(kind, name)));
    match state {
        Some((kind, CertificateState::Usable)) => Ok((kind, name.clone())),
        Some((_, CertificateState::Invalid)) => Err(format!(
            "{kind} {name:?} has no valid certificate with its key"
        )),
        Some((_, CertificateState::Missing)) => Err(format!("{kind} {name:?} does not exist")),
        None => Err(format!("{kind} {name:?} is not a certificate")),
    }
}
