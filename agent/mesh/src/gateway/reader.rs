//! Reads the data that a gateway depends on: its config entry, routes, certificates and backend services.
//!
//! Tracks which data has not been received yet, so that a gateway's plan only changes once its data is complete. Data
//! that is still loading is never treated as nonexistent.

use std::cell::{Cell, Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_catalog::gateway::bind::{CertificateState, GatewayFacts, bind};
use weft_catalog::gateway::{BoundGateway, BoundRule};
use weft_catalog::view::ViewTopic;
use weft_proto::v1;
use weft_proxy::plan::gateway::AcmeAnswersPlan;
use weft_proxy::plan::{RoutePlan, SplitPlan};

use super::backends;
use super::certificates::{CertificateUse, GatewayCertificates, UsableCertificate, WantedKeys};
use crate::chain::cluster_place::{ClusterPlace, GatewayMode};
use crate::chain::endpoint_budget::{read_rule_endpoints, read_service_endpoints};
use crate::chain::entries::{ALL_REQUESTS, is_http};
use crate::chain::locality::KnownEndpoints;
use crate::chain::resolver;
use crate::chain::resolver::{DiscoveryBranch, DiscoveryChain, DiscoveryTarget};
use crate::compile::proxy::TargetEndpoints;
use crate::inputs::reader::{CatalogInputReader, with_entry_problems};
use crate::problem::{ProblemSeverity, ProxyProblem};

/// Name of the singleton `proxy-defaults` entry.
const PROXY_DEFAULTS: &str = "global";

/// The result of binding a gateway's routes to its listeners.
pub(super) enum GatewayBinding {
    /// The bound gateway, and the highest modify index of its config entry and routes.
    Bound(BoundGateway, u64),
    /// The gateway has no config entry.
    Missing,
    /// No server has sent the config entry or the routes yet.
    Unknown,
}

/// Reads the data of one gateway.
pub(super) struct GatewayReader<'a> {
    inputs: &'a CatalogInputReader,
    certificates: GatewayCertificates<'a>,
    /// Proxies that this agent runs, by id.
    proxies: &'a BTreeMap<&'a str, &'a v1::Service>,
    /// The mesh gateway mode for traffic to other clusters.
    mesh_gateways: Option<GatewayMode>,
    /// Highest catalog index of all data read.
    index: Cell<u64>,
    unknown: RefCell<BTreeSet<String>>,
    endpoints: RefCell<TargetEndpoints>,
    /// Modify index of the gateway's config entry.
    own_index: Cell<u64>,
    /// Certificates read so far, by use, kind and name.
    found: RefCell<BTreeMap<(CertificateUse, Kind, String), UsableCertificate>>,
}

impl<'a> GatewayReader<'a> {
    pub(super) fn new(
        inputs: &'a CatalogInputReader,
        certificates: GatewayCertificates<'a>,
        proxies: &'a BTreeMap<&'a str, &'a v1::Service>,
        mesh_gateways: Option<GatewayMode>,
    ) -> Self {
        Self {
            inputs,
            certificates,
            proxies,
            mesh_gateways,
            index: Cell::default(),
            unknown: RefCell::default(),
            endpoints: RefCell::default(),
            own_index: Cell::default(),
            found: RefCell::default(),
        }
    }

    /// Returns the highest catalog index of all data read so far.
    pub(super) fn index(&self) -> u64 {
        self.index.get()
    }

    /// Returns human-readable descriptions of the data that has not been received yet.
    pub(super) fn unknown(&self) -> BTreeSet<String> {
        self.unknown.borrow().clone()
    }

    /// Returns the endpoints of all targets read so far.
    pub(super) fn endpoints(&self) -> Ref<'_, TargetEndpoints> {
        self.endpoints.borrow()
    }

    /// Binds routes to the listeners of a gateway. `kind` is the kind of the gateway's config entry.
    pub(super) fn binding(&self, kind: Kind, name: &str) -> GatewayBinding {
        let entry = self.entry(kind, name);
        let mut routes = Vec::new();
        if kind == Kind::ApiGateway {
            // Request both route kinds before checking the results, so that they load concurrently.
            let found = [Kind::HttpRoute, Kind::TcpRoute].map(|kind| self.entries(kind));
            let [Some(http), Some(tcp)] = found else {
                return GatewayBinding::Unknown;
            };
            routes = [http, tcp].concat();
        }
        match entry {
            None => GatewayBinding::Unknown,
            Some(None) => GatewayBinding::Missing,
            Some(Some(entry)) => {
                let indexes = routes.iter().map(|route| route.modify_index);
                let changed = indexes.max().unwrap_or_default().max(entry.modify_index);
                self.own_index.set(entry.modify_index);
                GatewayBinding::Bound(bind(&entry, &routes, self), changed)
            }
        }
    }

    /// Resolves the discovery chain for a host's rules and reads the endpoints of its targets. `kind` is the kind of
    /// the gateway's config entry.
    pub(super) fn host_chain(
        &self,
        kind: Kind,
        protocol: &str,
        rules: &[BoundRule],
    ) -> DiscoveryChain {
        let has_weights = rules.iter().any(|rule| rule.services.len() > 1);
        let has_own_routes = kind == Kind::ApiGateway && (is_http(protocol) || has_weights);
        let datacenter = &self.inputs.config.datacenter;
        let mut fetch = |kind: Kind, name: &str| self.entry(kind, name);
        let service = rules.first().and_then(|rule| rule.services.first());
        let chain = with_entry_problems(&mut fetch, |fetch| match service {
            _ if has_own_routes => resolver::resolve_rules(rules, datacenter, fetch),
            Some(_) if is_http(protocol) => resolver::resolve_ingress(&rules[0], datacenter, fetch),
            Some(service) => resolver::resolve(&service.name, protocol, datacenter, fetch),
            None => DiscoveryChain::default(),
        });
        let mut index = 0;
        let mut chain = self.inputs.with_peer_targets(chain, &mut index);
        self.note_index(index);
        let known = &mut *self.endpoints.borrow_mut();
        let read = &mut |target: &DiscoveryTarget| self.read_endpoints(target);
        if has_own_routes {
            read_rule_endpoints(&mut chain, rules, known, read);
        } else if let Some(service) = service {
            read_service_endpoints(&mut chain, &service.name, known, read);
            if is_http(protocol) && chain.routes.is_empty() {
                // The service is currently unreachable. Add a route without targets, so that requests do not fail with
                // "not found".
                chain.branches = vec![DiscoveryBranch::default()];
                chain.routes.push(RoutePlan {
                    splits: vec![SplitPlan {
                        weight: ALL_REQUESTS,
                        ..SplitPlan::default()
                    }],
                    ..RoutePlan::default()
                });
            }
        }
        chain
    }

    fn read_endpoints(&self, target: &DiscoveryTarget) -> Option<KnownEndpoints> {
        let pods = &self.inputs.pods;
        if target.place == ClusterPlace::Local
            && let Some(backend) = pods.gateway_backend(&target.service)
        {
            let node = &self.inputs.config.node_name;
            let found = backends::endpoints(pods, backend, node, self.certificates.files);
            if found.is_none() {
                self.note_unknown(backends::SYSTEM_AUTHORITIES.to_owned());
            }
            return found;
        }
        let found = self.inputs.endpoints(target, self.proxies);
        let found = found.and_then(|(at, mut endpoints)| {
            self.note_index(at);

            let is_complete =
                self.inputs
                    .add_gateways(&mut endpoints, target, &[self.mesh_gateways]);
            is_complete.then_some(endpoints)
        });
        if found.is_none() {
            self.note_unknown(format!("the instances of {}", target.service));
        }
        found
    }

    /// Loads a server certificate or the client CA certificates for connections from outside the mesh.
    pub(super) fn certificate(
        &self,
        usage: CertificateUse,
        kind: Kind,
        name: &str,
    ) -> UsableCertificate {
        let key = (usage, kind, name.to_owned());
        if let Some(found) = self.found.borrow().get(&key) {
            return found.clone();
        }
        let entry = self.entry(kind, name);
        let is_known = entry.is_some();
        let named_since = self.own_index.get();
        let find = |entry: Option<Arc<ParsedConfigEntry>>| {
            let certificates = &self.certificates;
            certificates.find(usage, kind, name, entry.as_deref(), named_since)
        };
        let found = entry.and_then(find);
        if found.is_none() {
            let what = if is_known { "the private key of " } else { "" };
            self.note_unknown(format!("{what}{kind} {name}"));
        }
        let found = found.unwrap_or_default();
        self.found.borrow_mut().insert(key, found.clone());
        found
    }

    /// Returns the gateway's requirements for a new mesh certificate.
    pub(super) fn wanted_keys(&self) -> WantedKeys {
        self.certificates.wanted.get()
    }

    /// Returns the problems with the certificates read so far. A problem is only a warning if a certificate, such as
    /// the previous version, is still in use.
    pub(super) fn certificate_problems(&self) -> Vec<ProxyProblem> {
        let found = self.found.borrow();
        let faulty = found.values().filter(|found| !found.fault.is_empty());
        let problems = faulty.map(|found| ProxyProblem {
            severity: match found.plan {
                Some(_) => ProblemSeverity::Warning,
                None => ProblemSeverity::Critical,
            },
            ..ProxyProblem::new("gateway.certificate", found.fault.clone())
        });
        problems.collect()
    }

    /// Returns the number of gateway instances without critical checks, but at least 1.
    pub(super) fn instance_count(&self, gateway: &str) -> u32 {
        let found = self
            .inputs
            .catalog
            .read(&ViewTopic::service(gateway), |reader| {
                let rows = reader.health_service(gateway).rows;
                rows.iter()
                    .filter(|row| row.checks.iter().all(|check| check.status != "critical"))
                    .count()
            });
        if found.is_none() {
            self.note_unknown(format!("the instances of {gateway}"));
        }
        u32::try_from(found.unwrap_or_default())
            .unwrap_or(u32::MAX)
            .max(1)
    }

    /// Reads a config entry. Returns `None` if it has not been loaded yet, and `Some(None)` if it does not exist.
    pub(super) fn entry(&self, kind: Kind, name: &str) -> Option<Option<Arc<ParsedConfigEntry>>> {
        let found = self.inputs.entry(kind, name);
        if found.is_none() {
            self.note_unknown(format!("{kind} {name}"));
        }
        let (at, entry) = found?;
        self.note_index(at);
        Some(entry)
    }

    /// Returns all config entries of a kind, or `None` if they have not been loaded yet.
    fn entries(&self, kind: Kind) -> Option<Vec<Arc<ParsedConfigEntry>>> {
        let topic = ViewTopic::config_kind(kind);
        let found = self.inputs.catalog.read(&topic, |reader| {
            let answer = reader.config_entries(kind);
            let rows = answer.rows.into_iter().cloned().collect();
            (answer.index.get(), rows)
        });
        if found.is_none() {
            self.note_unknown(format!("the {kind} entries"));
        }
        let (at, rows) = found?;
        self.note_index(at);
        Some(rows)
    }

    /// Returns the responses to ACME challenges, which CAs use to validate host names before issuing a certificate. Any
    /// gateway may receive a challenge. The gateway does not wait for this data to load.
    pub(super) fn acme_answers(&self) -> AcmeAnswersPlan {
        let topic = ViewTopic::config_kind(Kind::AcmeCertificate);
        let found = self.inputs.catalog.read(&topic, |reader| {
            let mut entries = reader.config_entries(Kind::AcmeCertificate).rows;
            // Sort entries with an open order last, so that they win if several CAs issue for the same host. Those CAs
            // are about to validate the host.
            entries.sort_by_key(|entry| {
                let state = entry.acme.as_ref();
                state.is_some_and(|state| state.order.is_some())
            });
            let mut answers = AcmeAnswersPlan::default();
            for entry in entries {
                let state = entry.acme.as_ref();
                let order = state.and_then(|state| state.order.as_ref());
                let checks = order.into_iter().flat_map(|order| &order.tls_answers);
                let checks = checks.map(|(host, answer)| (host.clone(), answer.to_vec()));
                answers.tls_answers.extend(checks);
                let account = state.and_then(|state| state.account.as_ref());
                let (Some(account), ConfigEntryBody::AcmeCertificate(body)) =
                    (account, &entry.body)
                else {
                    continue;
                };
                let hostnames = body.hostnames.iter().cloned();
                let accounts = hostnames.map(|host| (host, account.thumbprint.clone()));
                answers.accounts.extend(accounts);
            }
            answers
        });
        found.unwrap_or_default()
    }

    fn note_index(&self, index: u64) {
        self.index.set(self.index.get().max(index));
    }

    fn note_unknown(&self, what: String) {
        self.unknown.borrow_mut().insert(what);
    }
}

impl GatewayFacts for GatewayReader<'_> {
    fn protocol(&self, service: &str) -> String {
        let own = self.entry(Kind::ServiceDefaults, service).flatten();
        let all = self.entry(Kind::ProxyDefaults, PROXY_DEFAULTS).flatten();
        let own = match own.as_ref().map(|entry| &entry.body) {
            Some(ConfigEntryBody::ServiceDefaults(defaults)) => {
                defaults.protocol.to_ascii_lowercase()
            }
            _ => String::new(),
        };
        let all = match all.as_ref().map(|entry| &entry.body) {
            Some(ConfigEntryBody::ProxyDefaults(defaults)) => defaults.protocol(),
            _ => String::new(),
        };
        let mut set = [own, all]
            .into_iter()
            .filter(|protocol| !protocol.is_empty());
        set.next().unwrap_or_else(|| "tcp".to_owned())
    }

    fn services(&self) -> Vec<String> {
        let found = self.inputs.catalog.read(&ViewTopic::Services, |reader| {
            let answer = reader.mesh_services();
            (answer.index.get(), answer.rows)
        });
        let Some((at, services)) = found else {
            self.note_unknown("the list of services".to_owned());
            return Vec::new();
        };
        self.note_index(at);
        services
    }

    fn certificate(&self, kind: Kind, name: &str) -> CertificateState {
        self.certificate(CertificateUse::Server, kind, name).state()
    }

    fn authority(&self, kind: Kind, name: &str) -> CertificateState {
        let usage = CertificateUse::ClientAuthority;
        self.certificate(usage, kind, name).state()
    }
}
