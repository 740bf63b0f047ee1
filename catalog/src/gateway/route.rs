//! A route of an API gateway: whether it can be served, and which listeners accept it.
//!
//! Owns: [`GatewayRoute`], either kind of route.
//! Never: looks at other routes.
//! Source: Consul docs, "HTTP route", "TCP route".

use super::bind::GatewayFacts;
use super::hostname::{intersect, normalise};
use crate::config_entry::api_gateway::PASSTHROUGH;
use crate::config_entry::api_gateway::{ApiListener, ConfigEntryReference, HttpRoute, TcpRoute};
use crate::config_entry::service::L7;
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};

/// An `http-route` or `tcp-route`.
#[derive(Clone, Copy, Debug)]
pub(super) struct GatewayRoute<'a> {
    pub(super) entry: &'a ParsedConfigEntry,
    pub(super) body: RouteBody<'a>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum RouteBody<'a> {
    Http(&'a HttpRoute),
    Tcp(&'a TcpRoute),
}

/// Why no gateway serves a route: a reason of the condition `Accepted`, and a text for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RouteRefusal {
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl<'a> GatewayRoute<'a> {
    /// `None` for entries of other kinds.
    pub(super) fn new(entry: &'a ParsedConfigEntry) -> Option<Self> {
        let body = match &entry.body {
            ConfigEntryBody::HttpRoute(route) => RouteBody::Http(route),
            ConfigEntryBody::TcpRoute(route) => RouteBody::Tcp(route),
            _ => return None,
        };
        Some(Self { entry, body })
    }

    pub(super) fn parents(self) -> &'a [ConfigEntryReference] {
        match self.body {
            RouteBody::Http(route) => &route.parents,
            RouteBody::Tcp(route) => &route.parents,
        }
    }

    /// The parents that name a gateway.
    pub(super) fn parents_of(
        self,
        gateway: &'a str,
    ) -> impl Iterator<Item = &'a ConfigEntryReference> {
        let parents = self.parents().iter();
        parents
            .filter(move |parent| is_gateway(parent) && parent.name.eq_ignore_ascii_case(gateway))
    }

    /// Names of the services that answer requests.
    pub(super) fn services(self) -> Vec<&'a str> {
        match self.body {
            RouteBody::Http(route) => {
                let services = route.rules.iter().flat_map(|rule| &rule.services);
                services.map(|service| service.name.as_str()).collect()
            }
            RouteBody::Tcp(route) => {
                let services = route.services.iter();
                services.map(|service| service.name.as_str()).collect()
            }
        }
    }

    /// Why no gateway can serve the route. One unsuitable service is enough: its share of the requests must not go
    /// elsewhere.
    pub(super) fn refusal(self, facts: &dyn GatewayFacts) -> Option<RouteRefusal> {
        let services = self.services();
        let has_redirect = matches!(self.body, RouteBody::Http(route) if route.rules.iter().any(|rule| rule.filters.redirect.is_some()));
        if services.is_empty() && !has_redirect {
            return Some(RouteRefusal {
                reason: "NoUpstreamServicesTargeted",
                message: "no rule names a service".to_owned(),
            });
        }
        // Entries of older versions were not checked for this when they were written.
        if let RouteBody::Http(route) = self.body
            && let Err(error) = route.check_size()
        {
            return Some(RouteRefusal {
                reason: "InvalidDiscoveryChain",
                message: error.to_string(),
            });
        }
        let protocols = services.iter().map(|name| (name, facts.protocol(name)));
        let mut unsuitable = protocols.filter(|(_, protocol)| !self.fits(protocol));
        unsuitable.next().map(|(name, protocol)| {
            let wanted = match self.body {
                RouteBody::Http(_) => "http, http2 or grpc",
                RouteBody::Tcp(_) => "tcp",
            };
            RouteRefusal {
                reason: "InvalidDiscoveryChain",
                message: format!(
                    "service {name:?} has protocol {protocol}, and {} needs {wanted}: set \
                     Protocol in its service-defaults",
                    self.entry.kind
                ),
            }
        })
    }

    fn fits(self, protocol: &str) -> bool {
        match self.body {
            RouteBody::Http(_) => L7.contains(&protocol),
            RouteBody::Tcp(_) => protocol == "tcp",
        }
    }

    /// The host names for which a listener with this normalised name passes requests to the route.
    pub(super) fn hosts_on(self, listener: &str) -> Vec<String> {
        let own = match self.body {
            RouteBody::Http(route) => &route.hostnames,
            RouteBody::Tcp(route) => &route.hostnames,
        };
        if own.is_empty() {
            return vec![listener.to_owned()];
        }
        let own = own.iter().map(|own| normalise(own));
        own.filter_map(|own| intersect(listener, &own).map(str::to_owned))
            .collect()
    }

    /// Why a listener does not accept the route; `None`: it does. `hostname` is the listener's, normalised.
    pub(super) fn mismatch(self, listener: &ApiListener, hostname: &str) -> Option<String> {
        let fits = match self.body {
            // Only a listener that reads server names can tell hosts apart.
            RouteBody::Tcp(route) => {
                listener.protocol == PASSTHROUGH
                    || listener.protocol == "tcp" && route.hostnames.is_empty()
            }
            RouteBody::Http(_) => self.fits(&listener.protocol),
        };
        if !fits {
            return Some(format!(
                "listener {:?} has protocol {}",
                listener.name, listener.protocol
            ));
        }
        self.hosts_on(hostname).is_empty().then(|| {
            format!(
                "listener {:?} accepts requests to {hostname}, which matches none of the route's \
                 Hostnames",
                listener.name
            )
        })
    }
}

/// Whether a reference names an API gateway.
pub(super) fn is_gateway(parent: &ConfigEntryReference) -> bool {
    parent.kind.is_empty() || parent.kind == Kind::ApiGateway.as_str()
}
