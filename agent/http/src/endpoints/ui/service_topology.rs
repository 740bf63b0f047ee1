//! `/v1/internal/ui/service-topology/:service`: lists the upstreams and downstreams of a service.
//!
//! The topology is derived from registered upstreams, gateways and intentions. For observed traffic, see
//! `/v1/internal/ui/traffic`. The JSON matches Consul's responses to the same requests.

use std::collections::BTreeMap;

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::Kind;
use weft_catalog::intention::{CallingService, DefaultPolicy, decide, is_wildcard, rules};
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_catalog::mesh::{CONNECT_PROXY, is_native};
use weft_proto::json::JsonWriter;
use weft_proto::service_name::ServiceName;

use super::internal_ui::{EXTERNAL_SOURCE, ServiceSummary, shown};
use super::service_links::ROUTING_KINDS;
use crate::endpoints::config::merge_central_config;
use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::namespace::may_see_namespace;
use crate::request::reply::ApiReply;

const INGRESS_GATEWAY: &str = Kind::IngressGateway.as_str();

/// Upstreams or downstreams of a service. Maps each lowercase name to the original spelling and the reason for the
/// connection.
type ConnectedServices = BTreeMap<String, (String, &'static str)>;

/// A mesh service, summarized from the configuration of its proxies.
#[derive(Debug, Default)]
struct MeshMember {
    name: String,
    /// Names of the upstream services configured on this service's proxies.
    upstreams: Vec<String>,
    /// Whether an instance can call services that are not registered as upstreams.
    calls_any: bool,
    /// Whether all proxies of this service are in transparent mode.
    is_transparent: bool,
}

/// Result of evaluating the intentions for connections between two services.
#[derive(Debug, Default)]
struct ConnectionDecision {
    is_allowed: bool,
    /// Whether the decision depends on the individual request (L7 permissions or JWT).
    has_permissions: bool,
    /// Whether the matching intention names both services exactly, without a wildcard.
    is_exact: bool,
    is_allowed_by_default: bool,
    /// External system that created the matching intention.
    external_source: String,
}

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    let service = call.required_name("Missing service name")?;
    let kind = match call.query.get("kind") {
        None => Err("Missing service kind".to_owned()),
        Some(kind) if kind.is_empty() || kind == INGRESS_GATEWAY => Ok(kind),
        Some(other) => Err(format!("Unsupported service kind {other:?}")),
    };
    let kind = kind.map_err(|why| ApiError::bad_request("http.service_kind", why))?;
    call.guard
        .require(AclResource::Service, service.as_bytes(), AclAccess::Read)?;
    read(&call, ReadFeatures::PLAIN, |pass| {
        // The topology depends on many rows and has no index of its own, so use the index of the whole state.
        let index = pass.state.index().get();
        let topology = Topology {
            call: &call,
            pass,
            members: members(pass),
            service: &service,
        };
        let reply = ApiReply::json_from(|json| topology.write(json, kind));
        ReadResult::coarse(index, reply)
    })
    .await
}

/// Returns all mesh services, keyed by lowercase name.
fn members(pass: &ReadPass<'_>) -> BTreeMap<String, MeshMember> {
    let instances = pass.reader.all_instances().rows;
    let services = instances.iter().map(|instance| &**instance.service);
    let central = merge_central_config::read(pass, services.clone());
    let mut members: BTreeMap<String, MeshMember> = BTreeMap::new();
    let mut member = |name: &str, is_transparent: bool, calls_any: bool, upstreams| {
        let new = || MeshMember {
            name: name.to_owned(),
            is_transparent,
            ..MeshMember::default()
        };
        let member = members.entry(name.to_ascii_lowercase()).or_insert_with(new);
        member.is_transparent &= is_transparent;
        member.calls_any |= calls_any;
        member.upstreams.extend::<Vec<String>>(upstreams);
    };
    for service in services {
        if service.kind != CONNECT_PROXY {
            if is_native(service) {
                member(&service.name, false, true, Vec::new());
            }
            continue;
        }
        let merged = central.merged(service);
        let proxy = ProxyRegistration::from_service(merged.as_ref().unwrap_or(service));
        if let Ok(proxy) = proxy {
            let upstreams = proxy.upstreams.into_iter().filter(|upstream| {
                matches!(upstream.destination_type.as_str(), "" | "service")
                    && upstream.peer.is_empty()
            });
            let upstreams = upstreams.map(|upstream| upstream.name).collect();
            let is_transparent = proxy.is_transparent;
            member(
                &proxy.destination_name,
                is_transparent,
                is_transparent,
                upstreams,
            );
        }
    }
    members
}

struct Topology<'a> {
    call: &'a ApiCall,
    pass: &'a ReadPass<'a>,
    members: BTreeMap<String, MeshMember>,
    service: &'a str,
}

impl Topology<'_> {
    fn write(&self, json: &mut JsonWriter, kind: &str) {
        let (protocol, upstreams, downstreams) = match kind {
            INGRESS_GATEWAY => {
                let (protocol, services) = self.behind_gateway();
                (protocol, services, ConnectedServices::new())
            }
            _ => (
                self.pass.reader.protocol(self.service).rows,
                self.upstreams(),
                self.downstreams(),
            ),
        };
        let own = self.members.get(&self.service.to_ascii_lowercase());
        let mut is_filtered = false;
        json.object(|json| {
            json.key("Protocol").string(&protocol);
            json.key("TransparentProxy")
                .boolean(own.is_some_and(|own| own.is_transparent));
            json.key("Upstreams").array(|json| {
                for (name, source) in upstreams.values() {
                    let decision = self.decide(self.service, name);
                    is_filtered |= !self.write_service(json, name, source, &decision);
                }
            });
            json.key("Downstreams").array(|json| {
                for (name, source) in downstreams.values() {
                    let decision = self.decide(name, self.service);
                    is_filtered |= !self.write_service(json, name, source, &decision);
                }
            });
            json.key("FilteredByACLs").boolean(is_filtered);
        });
    }

    /// Returns the predominant protocol of an ingress gateway's listeners, and the services that the gateway exposes.
    fn behind_gateway(&self) -> (String, ConnectedServices) {
        let links = self.pass.reader.gateway_services(self.service).rows;
        let links = links
            .iter()
            .filter(|link| link.kind == Kind::IngressGateway);
        let tcp = links.clone().filter(|link| link.protocol == "tcp").count();
        let protocol = if links.clone().count() > 2 * tcp {
            "http"
        } else {
            "tcp"
        };
        let mut services = ConnectedServices::new();
        links.for_each(|link| connect(&mut services, &link.service, "proxy-registration"));
        (protocol.to_owned(), services)
    }

    fn upstreams(&self) -> ConnectedServices {
        let mut found = ConnectedServices::new();
        let Some(own) = self.members.get(&self.service.to_ascii_lowercase()) else {
            return found;
        };
        for upstream in &own.upstreams {
            connect(&mut found, upstream, "proxy-registration");
        }
        for other in self.members.values().filter(|_| own.calls_any) {
            if let Some(source) = self.decide(self.service, &other.name).source() {
                connect(&mut found, &other.name, source);
            }
        }
        found.remove(&self.service.to_ascii_lowercase());
        found
    }

    fn downstreams(&self) -> ConnectedServices {
        let mut found = ConnectedServices::new();
        for gateway in self.pass.reader.ingress_instances(self.service).rows {
            connect(&mut found, &gateway.service.name, "proxy-registration");
        }
        for other in self.members.values() {
            let mut upstreams = other.upstreams.iter();
            if upstreams.any(|name| name.eq_ignore_ascii_case(self.service)) {
                connect(&mut found, &other.name, "proxy-registration");
            } else if other.calls_any
                && let Some(source) = self.decide(&other.name, self.service).source()
            {
                connect(&mut found, &other.name, source);
            }
        }
        found.remove(&self.service.to_ascii_lowercase());
        found
    }

    fn decide(&self, source: &str, destination: &str) -> ConnectionDecision {
        let entries = self.pass.reader.intentions_of(destination).rows;
        let entries = entries.map(|entry| entry.map(|entry| &**entry));
        let default = self.call.api.config.default_intention_policy;
        let caller = CallingService::local(source);
        let verdict = decide(entries, caller, default, 0);
        let rule = rules(entries).find(|rule| rule.matches(caller));
        let meta = rule.as_ref().and_then(|rule| {
            let own = rule.source.legacy_meta.get(EXTERNAL_SOURCE);
            own.or(rule.entry.body.meta().get(EXTERNAL_SOURCE))
        });
        ConnectionDecision {
            is_allowed: verdict.allowed,
            has_permissions: matches!(verdict.reason, "intention.l7" | "intention.jwt"),
            is_exact: rule.is_some_and(|rule| {
                !is_wildcard(&rule.source.name) && !is_wildcard(&rule.entry.name)
            }),
            is_allowed_by_default: default == DefaultPolicy::Allow,
            external_source: meta.cloned().unwrap_or_default(),
        }
    }

    /// Writes an upstream or downstream service as JSON, skipping services that are unknown to the catalog. Returns
    /// `false` if the caller may not read the service.
    fn write_service(
        &self,
        json: &mut JsonWriter,
        name: &str,
        source: &'static str,
        decision: &ConnectionDecision,
    ) -> bool {
        let reader = self.pass.reader;
        if !may_see_namespace(self.call, reader.service_name(name)) {
            return true;
        }
        let instances = shown(self.call, self.pass, name);
        let registered = reader.health_service(name).rows.len();
        let is_readable = instances.len() == registered;
        if instances.is_empty() && !is_readable {
            return false;
        }
        let member = self.members.get(&name.to_ascii_lowercase());
        let is_routing = |kind: &Kind| reader.config_entry(*kind, name).rows.is_some();
        let source = match registered {
            0 if ROUTING_KINDS.iter().any(is_routing) => "routing-config",
            0 if member.is_none() => return true,
            _ => source,
        };
        let guard = &self.call.guard;
        if registered == 0 && !guard.may_read(AclResource::Service, name.as_bytes()) {
            return false;
        }
        let mut summary = ServiceSummary::default();
        // Deduplicate the checks, because a node-level check is listed with every instance on that node.
        let mut checks = BTreeMap::new();
        let mut kind = "";
        for row in &instances {
            summary.add(row.node, row.service, &[]);
            kind = &row.service.kind;
        }
        let proxies = reader.connect_instances(name).rows.into_iter();
        let proxies = proxies.filter(|row| {
            let proxy = row.service.name.as_bytes();
            row.service.kind == CONNECT_PROXY
                && guard.may_read(AclResource::Service, proxy)
                && guard.may_read(AclResource::Node, row.node.name.as_bytes())
        });
        for row in instances.iter().cloned().chain(proxies) {
            let of_row = row.checks.iter();
            checks.extend(of_row.map(|check| ((&check.node, &check.id), &check.status)));
        }
        checks
            .values()
            .for_each(|status| summary.checks.count(status));
        summary.name.get_or_insert(ServiceName::parse(name));
        summary.transparent = member.map(|member| member.is_transparent);
        json.object(|json| {
            summary.write_members(json, kind, &self.call.api.deps.info.datacenter);
            json.key("Source").string(source);
            json.key("Intention").object(|json| decision.write(json));
        });
        is_readable
    }
}

fn connect(services: &mut ConnectedServices, name: &str, source: &'static str) {
    let key = name.to_ascii_lowercase();
    services.entry(key).or_insert((name.to_owned(), source));
}

impl ConnectionDecision {
    /// Returns the `Source` value for two services that are connected only through intentions, or `None` if the
    /// intentions deny the connection.
    fn source(&self) -> Option<&'static str> {
        match self {
            Self {
                is_allowed: false,
                has_permissions: false,
                ..
            } => None,
            Self { is_exact: true, .. } => Some("specific-intention"),
            Self {
                is_allowed_by_default: true,
                ..
            } => Some("default-allow"),
            _ => Some("wildcard-intention"),
        }
    }

    fn write(&self, json: &mut JsonWriter) {
        json.key("DefaultAllow").boolean(self.is_allowed_by_default);
        json.key("Allowed").boolean(self.is_allowed);
        json.key("HasPermissions").boolean(self.has_permissions);
        json.key("ExternalSource").string(&self.external_source);
        json.key("HasExact").boolean(self.is_exact);
    }
}
