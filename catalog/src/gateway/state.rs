//! Queries for API gateway bindings and status.
//!
//! Results are computed on each read and never stored. The index of a result is the index of the last change to any
//! entry that the result depends on.
//!
//! See the Consul HTTP API, "Config".

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_proto::json::JsonWriter;

use super::api_listeners::ApiGatewayListeners;
use super::bind::{CertificateState, GatewayFacts, bind, route_status};
use super::{BoundTls, GatewayCondition, acme, write_name, write_reference};
use crate::config_entry::{BOUND_API_GATEWAY, ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::intention::{CallingService, DefaultPolicy};
use crate::read::{IndexedResult, StateReader};

/// Kind and name of a config entry.
type EntryName = (Kind, String);

/// The `bound-api-gateway` entry of an API gateway. In Consul, the servers generate this entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoundApiGateway {
    pub name: String,
    /// Name, routes and certificates of each listener.
    pub listeners: Vec<(String, Vec<EntryName>, Vec<EntryName>)>,
    /// Maps each backend service to the routes that reference it.
    pub services: BTreeMap<String, Vec<EntryName>>,
    /// Indexes of the `api-gateway` entry.
    pub create_index: u64,
    pub modify_index: u64,
}

impl<'a> StateReader<'a> {
    /// Returns the `Status` conditions of an `api-gateway`, `http-route`, `tcp-route` or `acme-certificate`, or `None`
    /// for other kinds.
    ///
    /// `default` is the policy for calls that match no intention. If it is `None`, intentions are not checked.
    ///
    /// Blocking queries watch all routes (for a gateway) or the parent gateways (for a route), plus the certificates,
    /// protocols and intentions that the conditions depend on.
    #[must_use]
    pub fn gateway_status(
        &self,
        entry: &ParsedConfigEntry,
        default: Option<DefaultPolicy>,
    ) -> IndexedResult<Option<Vec<GatewayCondition>>> {
        let facts = StateFacts::new(*self, default);
        let status = match &entry.body {
            ConfigEntryBody::ApiGateway(gateway) => {
                let routes = facts.routes();
                let listeners = ApiGatewayListeners::new(entry, gateway, &routes, &facts);
                let mut conditions = listeners.conditions();
                let find = |name: &str| facts.acme_certificate(name);
                conditions.extend(acme::renewal_conditions(gateway, find));
                Some(conditions)
            }
            ConfigEntryBody::AcmeCertificate(_) => {
                facts.note_acme(entry);
                Some(acme::conditions(entry))
            }
            ConfigEntryBody::HttpRoute(route) => {
                let parents = route.parents.iter().map(|parent| parent.name.as_str());
                Some(route_status(entry, &facts.gateways(parents), &facts))
            }
            ConfigEntryBody::TcpRoute(route) => {
                let parents = route.parents.iter().map(|parent| parent.name.as_str());
                Some(route_status(entry, &facts.gateways(parents), &facts))
            }
            _ => None,
        };
        self.answer(facts.index.get(), status)
    }

    /// Returns the hosts for which a gateway serves its mesh certificate, in the format used by
    /// [`BoundHost`](super::BoundHost). Blocking queries watch the same data as for [`StateReader::gateway_status`].
    #[must_use]
    pub fn mesh_certificate_hosts(&self, gateway: &str) -> IndexedResult<BTreeSet<String>> {
        let facts = StateFacts::new(*self, None);
        let mut hosts = BTreeSet::new();
        for kind in [Kind::ApiGateway, Kind::IngressGateway] {
            let Some(entry) = facts.note(self.config_entry(kind, gateway)) else {
                continue;
            };
            let listeners = bind(entry, &facts.routes(), &facts).listeners.into_iter();
            let uses_mesh = |tls: &BoundTls| tls.uses_mesh_certificate;
            let listeners = listeners.filter(|one| one.tls.as_ref().is_some_and(uses_mesh));
            let found = listeners.flat_map(|listener| listener.hosts);
            let found = found.filter(|host| !host.rules.is_empty());
            hosts.extend(found.map(|host| host.hostname));
        }
        self.answer(facts.index.get(), hosts)
    }

    /// Returns the names of the `inline-certificate` entries that an API gateway serves. Blocking queries watch the
    /// gateway's config entry.
    #[must_use]
    pub fn inline_certificates_of(&self, gateway: &str) -> IndexedResult<BTreeSet<String>> {
        let facts = StateFacts::new(*self, None);
        let mut names = BTreeSet::new();
        if let Some(entry) = facts.note(self.config_entry(Kind::ApiGateway, gateway))
            && let ConfigEntryBody::ApiGateway(gateway) = &entry.body
        {
            let listeners = gateway.listeners.iter();
            let references = listeners.flat_map(|listener| &listener.tls.certificates);
            let inline = references.filter(|one| one.kind == Kind::InlineCertificate.as_str());
            names.extend(inline.map(|one| one.name.clone()));
        }
        self.answer(facts.index.get(), names)
    }

    /// Returns the routes and certificates bound to an API gateway's listeners, or `None` if the gateway does not
    /// exist. Blocking queries watch the same data as for [`StateReader::gateway_status`].
    #[must_use]
    pub fn bound_api_gateway(&self, name: &str) -> IndexedResult<Option<BoundApiGateway>> {
        let facts = StateFacts::new(*self, None);
        let found = facts.note(self.config_entry(Kind::ApiGateway, name));
        let bound = found.and_then(|entry| {
            let ConfigEntryBody::ApiGateway(gateway) = &entry.body else {
                return None;
            };
            let routes = facts.routes();
            let listeners = ApiGatewayListeners::new(entry, gateway, &routes, &facts);
            Some(BoundApiGateway::new(&listeners))
        });
        self.answer(facts.index.get(), bound)
    }
}

impl BoundApiGateway {
    fn new(listeners: &ApiGatewayListeners<'_>) -> Self {
        let mut services: BTreeMap<String, Vec<EntryName>> = BTreeMap::new();
        let states = listeners.states.iter().map(|state| {
            let mut routes = Vec::new();
            for route in &state.routes {
                let name = (route.entry.kind, route.entry.name.clone());
                for service in route.services() {
                    let routes = services.entry(service.to_owned()).or_default();
                    if !routes.contains(&name) {
                        routes.push(name.clone());
                    }
                }
                routes.push(name);
            }
            (
                state.listener.name.clone(),
                routes,
                state.certificates.clone(),
            )
        });
        let states = states.collect();
        Self {
            name: listeners.entry.name.clone(),
            listeners: states,
            services,
            create_index: listeners.entry.create_index,
            modify_index: listeners.entry.modify_index,
        }
    }

    /// Writes the entry in Consul's response format.
    pub fn write(&self, json: &mut JsonWriter) {
        json.object(|json| {
            json.key("Kind").string(BOUND_API_GATEWAY);
            write_name(json, &self.name);
            let listeners = json.key("Listeners");
            listeners.list(&self.listeners, |json, (name, routes, certificates)| {
                json.object(|json| {
                    json.key("Name").string(name);
                    write_references(json.key("Routes"), routes);
                    write_references(json.key("Certificates"), certificates);
                });
            });
            json.key("Services").object(|json| {
                for (service, routes) in &self.services {
                    write_references(json.dynamic_key(service), routes);
                }
            });
            json.key("CreateIndex").number(self.create_index);
            json.key("ModifyIndex").number(self.modify_index);
        });
    }
}

fn write_references(json: &mut JsonWriter, entries: &[EntryName]) {
    if entries.is_empty() {
        return json.null();
    }
    json.list(entries, |json, (kind, name)| {
        write_reference(json, kind.as_str(), name, "");
    });
}

/// Implements `GatewayFacts` on a state snapshot, and tracks the highest index of the data read.
struct StateFacts<'a> {
    reader: StateReader<'a>,
    /// Policy for calls that match no intention. If `None`, intentions are not checked.
    default: Option<DefaultPolicy>,
    index: Cell<u64>,
}

impl<'a> StateFacts<'a> {
    const fn new(reader: StateReader<'a>, default: Option<DefaultPolicy>) -> Self {
        Self {
            reader,
            default,
            index: Cell::new(0),
        }
    }

    fn note<T>(&self, answer: IndexedResult<T>) -> T {
        self.index.set(self.index.get().max(answer.index.get()));
        answer.rows
    }

    /// Includes the ACME state in the result index, because that state can change while the config entry remains
    /// unmodified.
    fn note_acme(&self, entry: &ParsedConfigEntry) {
        let changed = entry.acme.as_ref().map_or(0, |state| state.modify_index);
        self.index.set(self.index.get().max(changed));
    }

    fn acme_certificate(&self, name: &str) -> Option<&'a ParsedConfigEntry> {
        let entry = self.note(self.reader.config_entry(Kind::AcmeCertificate, name))?;
        self.note_acme(entry);
        Some(entry)
    }

    fn routes(&self) -> Vec<Arc<ParsedConfigEntry>> {
        let kinds = [Kind::HttpRoute, Kind::TcpRoute].into_iter();
        let entries = kinds.flat_map(|kind| self.note(self.reader.config_entries(kind)));
        entries.cloned().collect()
    }

    fn gateways<'n>(&self, names: impl Iterator<Item = &'n str>) -> Vec<Arc<ParsedConfigEntry>> {
        let entries = names.map(|name| {
            let entry = self.reader.config_entry(Kind::ApiGateway, name);
            self.note(entry).cloned()
        });
        entries.flatten().collect()
    }
}

impl GatewayFacts for StateFacts<'_> {
    fn protocol(&self, service: &str) -> String {
        self.note(self.reader.protocol(service))
    }

    fn services(&self) -> Vec<String> {
        self.note(self.reader.mesh_services())
    }

    fn certificate(&self, kind: Kind, name: &str) -> CertificateState {
        // Servers cannot read the files of a `file-system-certificate`, and an `inline-certificate` was checked when it
        // was written.
        match self.note(self.reader.config_entry(kind, name)) {
            None => CertificateState::Missing,
            Some(entry) if kind == Kind::AcmeCertificate => {
                self.note_acme(entry);
                let state = entry.acme.as_ref();
                let is_issued = state.is_some_and(|state| state.certificate.is_some());
                if is_issued {
                    CertificateState::Usable
                } else {
                    CertificateState::Invalid
                }
            }
            Some(_) => CertificateState::Usable,
        }
    }

    fn is_denied(&self, gateway: &str, service: &str) -> bool {
        let Some(default) = self.default else {
            return false;
        };
        let caller = CallingService::local(gateway);
        let decision = self.reader.intention_decision(caller, service, default);
        let decision = self.note(decision);
        // If the intention has L7 permissions or requires a JWT, individual requests may still be allowed.
        !decision.allowed && !matches!(decision.reason, "intention.l7" | "intention.jwt")
    }
}
