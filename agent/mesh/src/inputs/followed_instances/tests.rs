use std::cell::Cell;

use proptest::prelude::*;
use weft_catalog::{Catalog, ReadTrace};
use weft_proto::ids::LogIndex;
use weft_proto::v1::stamped::Command;

use super::*;
use crate::compile::proxy::{LocalProxies, candidates, endpoints};

/// A sidecar of the service `web`.
#[derive(Debug, Default)]
struct TestSidecar {
    node: u32,
    port: u32,
    weight: u32,
    is_container: bool,
    /// Health status. `None` deregisters the sidecar's node.
    status: Option<&'static str>,
}

impl TestSidecar {
    fn apply(&self, catalog: &mut Catalog) {
        let node = format!("n{}", self.node);
        let service = v1::Service {
            id: "proxy".into(),
            name: "web-proxy".into(),
            kind: "connect-proxy".into(),
            proxy_json: r#"{"DestinationServiceName": "web"}"#.into(),
            port: self.port,
            weights: Some(v1::Weights {
                passing: self.weight + 1,
                warning: 1,
            }),
            meta: self
                .is_container
                .then(|| (CONTAINER_META.to_owned(), "true".to_owned()))
                .into_iter()
                .collect(),
            ..v1::Service::default()
        };
        let command = match self.status {
            None => Command::Deregister(v1::Deregister {
                node,
                ..v1::Deregister::default()
            }),
            Some(status) => Command::Register(v1::Register {
                checks: vec![v1::Check {
                    node: node.clone(),
                    id: "up".into(),
                    status: status.into(),
                    ..v1::Check::default()
                }],
                node: Some(v1::Node {
                    name: node,
                    address: "10.0.0.1".into(),
                    ..v1::Node::default()
                }),
                service: Some(service),
                ..v1::Register::default()
            }),
        };
        let stamped = v1::Stamped {
            command: Some(command),
            ..v1::Stamped::default()
        };
        catalog
            .apply(LogIndex(catalog.state().index().get() + 1), &stamped)
            .unwrap();
    }
}

fn web() -> DiscoveryTarget {
    DiscoveryTarget {
        service: "web".into(),
        ..DiscoveryTarget::default()
    }
}

/// Asserts that the cached results match a full recomputation. Returns the number of instances that were evaluated.
fn check_round(followed: &FollowedInstances, catalog: &Catalog, runs_here: bool) -> usize {
    let trace = ReadTrace::off();
    let target = web();
    let evaluated = Cell::new(0);
    let reader = catalog.state().read(&trace);
    let here = LocalProxies {
        node: "N0",
        contains: &|_| runs_here,
    };
    let (_, found) = followed.endpoints(
        &reader,
        &target,
        EndpointUse::Caller,
        &EvaluationContext::OwnNode(here.node),
        &|row| {
            evaluated.set(evaluated.get() + 1);
            candidates(&target, here)(row)
        },
    );
    let rows = reader.connect_instances("web").rows;
    assert_eq!(
        found.all(),
        endpoints(&target, &rows, here)
            .into_iter()
            .map(|one| one.plan)
            .collect()
    );
    let distinct = followed.distinct_ports(&reader, "web", PortSource::Proxies);
    let layouts: BTreeSet<_> = rows.iter().map(|row| PortLayout::of(row.service)).collect();
    assert!(distinct.iter().map(|one| PortLayout::of(one)).eq(layouts));
    followed.evict_unused();
    evaluated.get()
}

#[test]
fn only_changed_instances_are_reevaluated() {
    let followed = FollowedInstances::default();
    let mut catalog = Catalog::new();
    let sidecar = |node, status| TestSidecar {
        node,
        port: node,
        status: Some(status),
        ..TestSidecar::default()
    };
    (1..=3_000).for_each(|node| sidecar(node, "passing").apply(&mut catalog));
    assert_eq!(check_round(&followed, &catalog, false), 3_000);
    assert_eq!(check_round(&followed, &catalog, false), 0);
    sidecar(1_500, "critical").apply(&mut catalog);
    assert_eq!(check_round(&followed, &catalog, false), 1);
    followed.evict_unused();
    assert_eq!(
        check_round(&followed, &catalog, false),
        3_000,
        "an unused target is forgotten"
    );
}

fn any_sidecar() -> impl Strategy<Value = TestSidecar> {
    let status = prop::sample::select(vec![
        None,
        Some("passing"),
        Some("warning"),
        Some("critical"),
    ]);
    (0..6_u32, 1..4_u32, 0..2_u32, any::<bool>(), status).prop_map(
        |(node, port, weight, is_container, status)| TestSidecar {
            node,
            port,
            weight,
            is_container,
            status,
        },
    )
}

proptest! {
    #[test]
    fn incremental_result_matches_full_recomputation(
        rounds in prop::collection::vec((prop::collection::vec(any_sidecar(), 0..4), any::<bool>()), 1..16)
    ) {
        let followed = FollowedInstances::default();
        let mut catalog = Catalog::new();
        for (sidecars, runs_here) in rounds {
            sidecars.iter().for_each(|sidecar| sidecar.apply(&mut catalog));
            check_round(&followed, &catalog, runs_here);
        }
    }
}
