//! Explains why a service can or cannot call a host outside the mesh.
//!
//! Recognizes destinations that refer to external hosts and builds the steps for such calls. Does not resolve or
//! connect to the host.

use std::net::IpAddr;

use serde_json::json;
use weft_catalog::config_entry::{ConfigEntryBody, Kind};
use weft_catalog::mesh::is_destination_for;
use weft_catalog::{DestinationService, StateReader};
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use crate::explanation::{ExplainStep, Explanation};
use crate::facts::ClusterFacts;
use crate::remedy::{set_field, write_entry};
use crate::step_kind::{DESTINATION, MESH};

/// Default port for a host specified without a port.
const USUAL_PORT: u16 = 443;
/// Name of the `mesh` config entry.
const MESH_ENTRY: &str = "mesh";

/// A host outside the mesh, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutsideTarget {
    host: String,
    port: u16,
}

impl OutsideTarget {
    /// Parses `api.example.com`, `api.example.com:443` or an IP address. Returns `None` if `text` is a service name.
    #[must_use]
    pub fn read(reader: StateReader<'_>, text: &str) -> Option<Self> {
        let is_ip = text.parse::<IpAddr>().is_ok();
        let split = text.rsplit_once(':').filter(|_| !is_ip);
        let (host, port) = match split {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (text, USUAL_PORT),
        };
        let host = host.trim_start_matches('[').trim_end_matches([']', '.']);
        let is_host = host.contains('.') || host.parse::<IpAddr>().is_ok();
        // These suffixes come from `weft_proxy::cluster_label`. Neither is a top-level domain, so they cannot belong to
        // a host name.
        let is_service = reader.health_rows(text).next().is_some()
            || [".peer", ".dc"].iter().any(|end| text.ends_with(end));
        (is_host && !is_service).then(|| Self {
            host: host.to_ascii_lowercase(),
            port,
        })
    }

    /// Returns the key of the service that `caller` reaches through a terminating gateway when it calls this host.
    #[must_use]
    pub fn linked_service(&self, reader: StateReader<'_>, caller: &str) -> Option<String> {
        let destinations = reader.destinations().rows;
        let found = self.destination_among(&destinations, caller)?;
        found.address.map(|_| found.service.to_owned())
    }

    fn destination_among<'d, 'a>(
        &self,
        destinations: &'d [DestinationService<'a>],
        caller: &str,
    ) -> Option<&'d DestinationService<'a>> {
        let matching = destinations.iter().filter(|one| {
            self.is_of(one) && is_destination_for(one.service, caller) && one.port == self.port
        });
        matching.min_by_key(|one| {
            (
                one.address.is_none(),
                ServiceName::parse(one.service).is_in_default(),
            )
        })
    }

    fn is_of(&self, destination: &DestinationService<'_>) -> bool {
        let mut hosts = destination.hosts.iter();
        hosts.any(|host| host.trim_end_matches('.').eq_ignore_ascii_case(&self.host))
    }
}

impl std::fmt::Display for OutsideTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Explains why `caller` can or cannot call a host outside the mesh.
#[must_use]
pub fn explain_outside(
    cluster: &ClusterFacts<'_>,
    caller: &str,
    target: &OutsideTarget,
) -> Explanation {
    let destinations = cluster.reader.destinations().rows;
    let same_host = || {
        destinations
            .iter()
            .filter(|one| target.is_of(one) && is_destination_for(one.service, caller))
    };
    let steps = match target.destination_among(&destinations, caller) {
        Some(found) => vec![destination(cluster, target, found)],
        None => {
            let ports: Vec<String> = same_host().map(|one| one.port.to_string()).collect();
            let text = if ports.is_empty() {
                format!("no service has {target} as Destination")
            } else {
                format!(
                    "no service has {target} as Destination, only port {}",
                    ports.join(", ")
                )
            };
            vec![DESTINATION.ok(text), policy(cluster, caller, target)]
        }
    };
    let unconfirmed_summary = || {
        format!(
            "nothing in the mesh prevents {caller} from calling {target}, but that host was not tested"
        )
    };
    Explanation::conclude(
        format!("{caller} calls {target}"),
        steps,
        true,
        String::new(),
    )
    .require_success(false, unconfirmed_summary)
}

fn destination(
    cluster: &ClusterFacts<'_>,
    target: &OutsideTarget,
    found: &DestinationService<'_>,
) -> ExplainStep {
    let service = cluster.service_name(found.service);
    if found.address.is_some() {
        return DESTINATION.ok(format!(
            "{service} has {target} as Destination, and calls go through its terminating gateway"
        ));
    }
    let link = json!({"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": found.service}]});
    DESTINATION
        .failed(format!(
            "{service} has {target} as Destination, but no terminating gateway is linked to it"
        ))
        .because("egress.no_gateway")
        .with_remedy(write_entry(&link.to_string()))
}

/// Checks whether the mesh denies calls to hosts that have no `Destination`.
fn policy(cluster: &ClusterFacts<'_>, caller: &str, target: &OutsideTarget) -> ExplainStep {
    let entry = cluster.reader.config_entry(Kind::Mesh, MESH_ENTRY).rows;
    let denies = entry.is_some_and(|entry| match &entry.body {
        ConfigEntryBody::Mesh(mesh) => mesh.transparent_proxy.mesh_destinations_only,
        _ => false,
    });
    if !denies {
        return MESH.ok("calls to other hosts are not denied: MeshDestinationsOnly is off");
    }
    let node = last_denial(cluster, caller, target);
    let step = match node {
        Some(node) => MESH.failed(format!(
            "the mesh denies calls to other hosts (MeshDestinationsOnly), most recently on {}",
            cluster.node_name(node)
        )),
        None => MESH.warning(
            "the mesh denies calls to other hosts (MeshDestinationsOnly) from pods, and on \
             machines with `redirect-traffic -egress=block`. No such call was denied \
             recently",
        ),
    };
    let mesh = entry.map(|entry| &**entry);
    let name = service_name(target);
    let hosts = json!({"Addresses": [target.host], "Port": target.port});
    let remedy = set_field(
        cluster.reader,
        Kind::ServiceDefaults,
        &name,
        "Destination",
        hosts,
    );
    step.because("egress.denied")
        .decided_by(mesh)
        .with_remedy(remedy)
}

/// Derives a name for a service that would represent the host.
fn service_name(target: &OutsideTarget) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    target.host.chars().map(letter).collect()
}

/// Returns the node on which a proxy most recently denied a call from `caller` to `target`.
fn last_denial<'a>(
    cluster: &ClusterFacts<'a>,
    caller: &str,
    target: &OutsideTarget,
) -> Option<&'a str> {
    let port = format!(":{}", target.port);
    let is_it = |request: &&v1::ObservedRequest| {
        // The detail message starts with the address, followed by the host name in parentheses.
        let mut words = request.detail.split([' ', '(', ')']);
        request.reason == "egress.denied"
            && request.source.eq_ignore_ascii_case(caller)
            && words
                .next()
                .is_some_and(|to| to.trim_end_matches(':').ends_with(&port))
            && request.detail.contains(&target.host)
    };
    let denials = cluster.observations.reports.iter().flat_map(|report| {
        let refusals = report.refusals.iter().filter(is_it);
        refusals.map(move |request| (request.began_millis, report.node_name.as_str()))
    });
    denials.max().map(|(_, node)| node)
}
