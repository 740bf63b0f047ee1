//! Test doubles for the API's dependencies, shared by the tests and the fuzz target.
#![cfg_attr(
    fuzzing,
    allow(dead_code, unused_imports, reason = "the tests use the rest")
)]

mod backend;
mod cluster;
mod observer;
mod peerings;

use std::sync::Arc;

use weft_acl::AccessControl;
use weft_local::events::UserEvents;
use weft_local::{LocalConfig, LocalState};
use weft_login::LoginVerifier;
use weft_proto::clock::{Clock, SystemClock};
use weft_proto::v1;

pub(crate) use self::backend::{StateDirectory, TestBackend};
pub(crate) use self::cluster::TestCluster;
pub(crate) use self::observer::{TestObserver, report};
use self::peerings::TestPeerings;
use crate::{AgentInfo, HttpDependencies};

/// Builds the dependencies for a server named `n1`, with ACLs disabled. Health checks are not run.
pub(crate) fn deps(backend: &Arc<TestBackend>, cluster: &Arc<TestCluster>) -> HttpDependencies {
    deps_with_clock(backend, cluster, Arc::new(SystemClock::new()))
}

pub(crate) fn deps_with_clock(
    backend: &Arc<TestBackend>,
    cluster: &Arc<TestCluster>,
    clock: Arc<dyn Clock>,
) -> HttpDependencies {
    let node = v1::Node {
        name: "n1".to_owned(),
        address: "127.0.0.1".to_owned(),
        datacenter: "dc1".to_owned(),
        ..Default::default()
    };
    let local =
        LocalState::open(LocalConfig::in_memory(node), clock.clone()).expect("nothing to open");
    let events = UserEvents::new(local.clone());
    *cluster.events.lock() = Some(events.clone());
    let leaves = weft_mesh::leaf_certificates::LeafCertificates::open(
        weft_mesh::leaf_certificates::LeafDeps {
            operator: cluster.clone(),
            relay: None,
            backend: backend.clone(),
            views: None,
            local: local.clone(),
            access: AccessControl::disabled(),
            node_name: "n1".to_owned(),
            dns_domains: Vec::new(),
            dir: None,
            seed: 7,
        },
        clock.clone(),
    );
    HttpDependencies {
        leaves,
        mesh: weft_mesh::NodeMesh::new(),
        backend: backend.clone(),
        relay: None,
        primary: None,
        views: None,
        operator: cluster.clone(),
        observer: None,
        peerings: Some(Arc::new(TestPeerings)),
        membership: cluster.clone(),
        wan: None,
        datacenters: None,
        local: Arc::new(local),
        events,
        control: cluster.clone(),
        access: AccessControl::disabled(),
        audit: None,
        login: LoginVerifier::new(clock.clone()),
        clock,
        registry: Arc::default(),
        info: Arc::new(AgentInfo {
            places: crate::AgentPlaces {
                paths: vec!["/var/lib/weft".into()],
                ports: [8500].into(),
            },
            datacenter: "dc1".to_owned(),
            domain: "consul.".to_owned(),
            primary_datacenter: "dc1".to_owned(),
            node_name: "n1".to_owned(),
            server: true,
            version: "1.22.0".to_owned(),
            ..Default::default()
        }),
    }
}
