use super::*;
use crate::labels::written;
use crate::registration::{health_check_id, port_check_id};

pub(crate) fn container(number: u8, labels: &str, ports: &[(u16, &str)]) -> Container {
    Container {
        id: format!("id{number}"),
        name: format!("c{number}"),
        created: number.into(),
        labels: written(labels),
        networks: ["shop".to_owned()].into(),
        network_mode: NetworkMode::Own,
        is_new: false,
        running: Some(RunningContainer {
            namespace: Some(format!("/run/netns/{number}").into()),
            addresses: vec![[172, 18, 0, number].into()],
            subnets: vec!["172.18.0.0/16".parse().unwrap()],
            gateways: vec![[172, 18, 0, 1].into()],
            ports: ports
                .iter()
                .map(|(port, outer)| (*port, outer.parse().ok()))
                .collect(),
            ..RunningContainer::default()
        }),
    }
}

pub(crate) fn plan(
    planner: &mut InstancePlanner,
    containers: &[Container],
) -> Vec<PlannedContainer> {
    planner
        .plan(containers, &DeclarationResults::default(), "")
        .0
        .into_iter()
        .map(|(.., planned)| planned)
        .collect()
}

fn planner() -> InstancePlanner {
    InstancePlanner::new(PathBuf::new(), false, [])
}

#[test]
fn instance_is_registered_with_reachable_address_and_port() {
    for (labels, ports, expected) in [
        ("", &[(80, ""), (443, "")][..], "172.18.0.2:80"),
        ("", &[(80, ""), (443, "0.0.0.0:8443")], ":8443"),
        ("", &[(80, "10.0.0.1:8080")], "10.0.0.1:8080"),
        ("", &[(80, "127.0.0.1:8080")], "172.18.0.2:80"),
        ("weft.port=9000", &[(80, "0.0.0.0:8080")], "172.18.0.2:9000"),
        (
            "weft.mesh=true",
            &[(80, "0.0.0.0:8080"), (81, "")],
            "172.18.0.2:80",
        ),
        ("weft.mesh=true", &[], "172.18.0.2:0"),
    ] {
        let planned = plan(
            &mut planner(),
            &[container(2, &format!("weft.service=web {labels}"), ports)],
        )
        .remove(0);
        assert_eq!(planned.refusal, None);
        let service = &planned.instances[0].service;
        assert_eq!(
            format!("{}:{}", service.address, service.port),
            expected,
            "{labels} {ports:?}"
        );
    }
}

#[test]
fn project_container_is_held_until_service_is_placed() {
    let labels = "weft.service=db weft.mesh=true weft.port=1 com.docker.compose.project=shop";
    let containers = [container(2, labels, &[])];
    let waiting = plan(&mut planner(), &containers).remove(0);
    assert!(waiting.instances.is_empty() && waiting.capture.is_some() && waiting.refusal.is_none());
    let mut results = DeclarationResults::default();
    results
        .placements
        .set(ServiceName::parse("shop/db"), Placement::Namespace);
    let (planned, _) = planner().plan(&containers, &results, "");
    let ServiceDefinition {
        service,
        checks,
        container,
        ..
    } = &planned[0].2.instances[0];
    assert_eq!(
        (&*service.id, &*service.name),
        ("shop/docker-c2", "shop/db")
    );
    assert_eq!(
        service
            .meta
            .get(PROJECT_META)
            .map(ToString::to_string)
            .unwrap(),
        "shop"
    );
    let ids: Vec<_> = checks.iter().map(|check| check.id.clone()).collect();
    assert_eq!(ids, [health_check_id(service), port_check_id(service)]);
    let project = container
        .as_ref()
        .unwrap()
        .network
        .clone()
        .unwrap()
        .project
        .unwrap();
    assert_eq!(project.services, ["db".to_owned()].into());
}

#[test]
fn former_address_maps_to_service_until_reused() {
    let web = || container(2, "weft.service=web weft.mesh=true", &[]);
    let db = || container(3, "weft.service=db weft.mesh=true", &[(5432, "")]);
    let mut planner = planner();
    for (containers, expected) in [
        (vec![web(), db()], ""),
        (vec![web()], "172.18.0.3=db"),
        (vec![web(), container(3, "", &[])], ""),
        (vec![web()], ""),
        (vec![web(), db()], ""),
        // All containers have stopped, so no caller can still have the address cached.
        (vec![], ""),
        (vec![web()], ""),
    ] {
        let instances = plan(&mut planner, &containers)
            .into_iter()
            .flat_map(|one| one.instances);
        let former = instances.flat_map(|one| {
            one.container
                .unwrap()
                .network
                .clone()
                .unwrap()
                .former_addresses
        });
        let words: Vec<_> = former
            .map(|(address, owner)| format!("{address}={}", owner.service))
            .collect();
        assert_eq!(words.join(" "), expected);
    }
}

#[test]
fn only_loopback_published_ports_are_opened_to_host() {
    let ports = [(80, "0.0.0.0:8080"), (81, ""), (5432, "127.0.0.1:15432")];
    let planned = plan(
        &mut planner(),
        &[container(2, "weft.service=db weft.mesh=true", &ports)],
    )
    .remove(0);
    let rules = planned.capture.unwrap();
    assert_eq!(
        (rules.host_ports.tcp, rules.public_ports),
        (vec![5432], vec![])
    );
    assert!(matches!(&planned.warnings[..], [only] if only.contains("weft.public=80")));
}

#[test]
fn exclude_label_does_not_apply_to_mesh_neighbours() {
    let containers = [
        container(2, "weft.service=web weft.mesh=true weft.exclude=25", &[]),
        container(3, "weft.service=mail weft.mesh=true", &[]),
        container(4, "", &[]),
    ];
    let rules = plan(&mut planner(), &containers).remove(0).capture.unwrap();
    assert_eq!(
        rules.mesh_addresses,
        [2, 3].map(|last| IpAddr::from([172, 18, 0, last]))
    );
}

#[test]
fn one_off_container_is_registered_only_for_mesh_identity() {
    let one_off = |labels: &str| {
        container(
            2,
            &format!("com.docker.compose.oneoff=True {labels}"),
            &[(80, "")],
        )
    };
    for labels in ["weft.service=web", "SERVICE_NAME=web"] {
        assert!(
            plan(&mut planner(), &[one_off(labels)])[0]
                .instances
                .is_empty()
        );
    }
    let planned = plan(
        &mut planner(),
        &[one_off("weft.service=web weft.mesh=true")],
    )
    .remove(0);
    let sidecar = planned.instances[0].sidecar.clone().unwrap();
    assert!(
        planned.capture.is_some()
            && sidecar.checks.is_empty()
            && sidecar.container.unwrap().is_one_off
    );
}

#[test]
fn container_sharing_network_is_merged_into_owner_service() {
    let guest = |number, labels| Container {
        network_mode: NetworkMode::Container("id2".to_owned()),
        running: Some(RunningContainer::default()),
        ..container(number, labels, &[])
    };
    let containers = shared_network::merged(&[
        container(2, "weft.service=vpn weft.mesh=true", &[(80, "")]),
        guest(
            3,
            "weft.service=app weft.mesh=true weft.allow=web weft.public=80",
        ),
        guest(4, "weft.service=metrics"),
        container(5, "weft.service=db weft.mesh=true weft.allow=app", &[]),
    ]);
    let (planned, host) = planner().plan(&containers, &DeclarationResults::default(), "");
    let [vpn, app, metrics] = [0, 1, 2].map(|at| &planned[at].2);
    assert_eq!(vpn.capture.as_ref().unwrap().public_ports, [80]);
    assert_eq!(
        (&app.namespace, &app.refusal, app.instances.len()),
        (&vpn.namespace, &None, 0)
    );
    assert_eq!(metrics.instances[0].service.address, "172.18.0.2");
    let allowed: Vec<_> = host
        .entries
        .iter()
        .map(|one| one.declared.allowed.clone().unwrap())
        .collect();
    assert_eq!(allowed, [["web"], ["vpn"]]);
}

#[test]
fn registrator_settings_are_applied_or_produce_warning() {
    let mut dns = container(
        2,
        "SERVICE_NAME=dns SERVICE_443_CHECK_HTTPS=/up SERVICE_443_CHECK_SCRIPT=true",
        &[(443, "")],
    );
    dns.running
        .as_mut()
        .unwrap()
        .udp_ports
        .insert(53, "10.0.0.1:5353".parse().ok());
    let planned = plan(&mut planner(), &[dns]).remove(0);
    let [tcp, udp] = [0, 1].map(|at| &planned.instances[at]);
    assert_eq!((&*tcp.service.id, &*tcp.service.name), ("docker-c2", "dns"));
    assert_eq!(tcp.checks[1].id, "container:docker-c2:https");
    assert_eq!(
        (&*udp.service.name, udp.service.port, udp.checks.len()),
        ("dns-53", 5353, 1)
    );
    assert_eq!(udp.service.tags, ["udp"]);
    assert!(planned.warnings[0].contains("CHECK_SCRIPT"));
}

#[test]
fn default_scope_applies_to_project_services_without_scope_label() {
    let of_shop = |number, service: &str, labels: &str| {
        let labels = format!(
            "com.docker.compose.project=shop com.docker.compose.service={service} {labels}"
        );
        container(number, &labels, &[(80, "")])
    };
    let stopped = Container {
        running: None,
        ..of_shop(5, "mail", "")
    };
    let containers = [
        of_shop(2, "db", "weft.mesh=true"),
        of_shop(
            3,
            "api",
            "weft.mesh=true weft.scope=cluster weft.service=orders",
        ),
        of_shop(4, "cache", "weft.mesh=true weft.shared=true"),
        stopped,
    ];
    let mut planner = planner().with_default_scope(Some(ServiceScope::Host));
    planner.inherited = containers
        .iter()
        .map(|one| (one.id.clone(), Placement::Default))
        .collect();
    let planned = plan(&mut planner, &containers);
    let instances = Vec::from_iter(planned.iter().map(|one| &one.instances[0]));
    let scopes = instances
        .iter()
        .map(|one| one.service.meta.get(SCOPE_META).map(ToString::to_string));
    assert_eq!(
        Vec::from_iter(scopes),
        [Some("host".to_owned()), Some("cluster".to_owned()), None]
    );
    let network = instances[0]
        .container
        .as_ref()
        .unwrap()
        .network
        .as_ref()
        .unwrap();
    let names = &network.project.as_ref().unwrap().host_services;
    let names = names
        .iter()
        .map(|(name, scope)| format!("{name}={}", scope.map_or("", ServiceScope::as_str)));
    assert_eq!(
        Vec::from_iter(names),
        [
            "api=cluster",
            "cache=",
            "db=host",
            "mail=host",
            "orders=cluster"
        ]
    );
}
