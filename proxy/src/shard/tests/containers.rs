//! Tests for the routing of container calls and for listener queries.

use weft_proto::service_scope::ServiceScope;

use super::*;
use crate::config::{CapturedContainer, HttpSettings, IDLE_TIMEOUT, UpstreamBranch};
use crate::plan::{ContainerPlan, FormerAddress};
use crate::shard::container_call::{
    CallScope, CalledAddress, ContainerCall, DatacenterService, InstanceChoice,
    behind_published_port, port_at,
};
use crate::shard::destinations::upstream_at;
use crate::shard::picker::EndpointPicker;

const WHOLE_SERVICE: &str = "db.default.dc1.internal.test.consul";

/// Test fixture with the service `db` on port 5432 and its caller `web`.
struct TwoServices {
    db: Arc<MeshService>,
    web: Arc<MeshService>,
}

impl TwoServices {
    async fn new(http: Option<HttpSettings>) -> Self {
        let mesh = TestMesh::new(CLUSTER);
        let mut node = Node::new(&mesh);
        node.http = http;
        node.idle_timeout = IDLE_TIMEOUT;
        let bind = node
            .add_service(&mesh, "db", address("172.18.0.2:5432"), ALLOW_WEB)
            .await;
        node.add_caller(&mesh, "web", "db", &[bind]).await;
        Self {
            db: node.configured("db-proxy"),
            web: node.configured("web-proxy"),
        }
    }

    /// Builds an upstream target with one endpoint for each proxy id in `healthy`. The id `remote` is on another host.
    fn target(
        &self,
        server_name: &'static str,
        healthy: &[&str],
        policy: BalancingPolicy,
    ) -> UpstreamTarget {
        let endpoints = (1..).zip(healthy).map(|(port, id)| Endpoint {
            address: ([127, 0, 0, 1], port).into(),
            weight: 1,
            local_proxy_id: (*id != "remote").then(|| (*id).into()),
            state: Arc::default(),
            behind: None,
            is_plaintext: false,
        });
        UpstreamTarget {
            server_name: ServerName::try_from(server_name).unwrap(),
            balancer: EndpointBalancer::new(
                endpoints.collect(),
                policy,
                OutlierDetection::default(),
            ),
            ..self.web.outbounds[0].branches[0].targets[0].clone()
        }
    }

    /// Describes which instances are selected by successive attempts of a call to the address of `db`.
    fn attempts(&self, targets: Vec<UpstreamTarget>, is_stopping: bool) -> &'static str {
        let config = RunningConfig {
            services: vec![in_container(
                &self.db,
                ContainerPlan {
                    is_stopping,
                    ..plan("172.18.0.2")
                },
            )],
            ..RunningConfig::default()
        };
        let call = ContainerCall {
            to: address("172.18.0.2:5432"),
            instance: Some(self.db.id.clone()),
            scope: None,
            kubernetes_service: None,
        };
        let branch = UpstreamBranch {
            targets,
            ..UpstreamBranch::default()
        };
        let InstanceChoice::Called(target, endpoint) = call.choose(&config, &branch, &[]) else {
            return "any";
        };
        assert_eq!(
            port_at(Some(&call), target, &endpoint).as_deref(),
            Some("@172.18.0.2:5432")
        );
        match call.choose(&config, &branch, &[endpoint.key()]) {
            InstanceChoice::Failed => "called",
            _ => "called, then any",
        }
    }
}

/// Returns the instances that a call to the address of `db` reaches if every attempt fails.
async fn scoped_attempts(
    scope: Option<ServiceScope>,
    is_running: bool,
    targets: &[(&'static str, &[&str])],
) -> String {
    let services = TwoServices::new(None).await;
    let context = fixtures::context();
    context.set_config(Arc::new(RunningConfig {
        services: vec![in_container(&services.db, plan("172.18.0.2"))],
        ..RunningConfig::default()
    }));
    let call = ContainerCall {
        to: address("172.18.0.2:5432"),
        instance: is_running.then(|| services.db.id.clone()),
        scope: CallScope::new(&services.web, "db", scope),
        kubernetes_service: None,
    };
    let targets = targets
        .iter()
        .map(|(name, healthy)| services.target(name, healthy, BalancingPolicy::default()));
    let branch = UpstreamBranch {
        targets: targets.collect(),
        ..UpstreamBranch::default()
    };
    let picker = EndpointPicker::new(context);
    let mut tried = Vec::new();
    let mut reached = Vec::new();
    while let Some((_, endpoint)) = picker.pick(&branch, Some(&call), &tried, Duration::ZERO, None)
    {
        tried.push(endpoint.key());
        reached.push(endpoint.local_proxy_id.unwrap_or_else(|| "remote".into()));
    }
    reached.join(" ")
}

#[tokio::test]
async fn kubernetes_service_without_known_instance_is_called_at_its_own_address() {
    const SUBSET: &str = "v2.db.default.dc1.internal.test.consul";
    const OTHER_DATACENTER: &str = "db.default.dc2.internal.test.consul";
    let services = TwoServices::new(None).await;
    let picker = EndpointPicker::new(fixtures::context());
    let attempts = |service: Option<&str>, targets: &[(&'static str, &[&str])]| {
        let call = ContainerCall {
            kubernetes_service: service
                .and_then(|name| DatacenterService::new(&services.web, name)),
            ..ContainerCall::to_service(address("10.96.0.7:80"))
        };
        let targets = targets
            .iter()
            .map(|(name, healthy)| services.target(name, healthy, BalancingPolicy::default()));
        let branch = UpstreamBranch {
            targets: targets.collect(),
            ..UpstreamBranch::default()
        };
        let mut tried = Vec::new();
        let mut reached = Vec::new();
        while let Some((_, endpoint)) =
            picker.pick(&branch, Some(&call), &tried, Duration::ZERO, None)
        {
            assert!(!endpoint.is_plaintext);
            tried.push(endpoint.key());
            reached.push(endpoint.address.to_string());
        }
        reached.join(" ")
    };
    let db = Some("db");

    assert_eq!(attempts(db, &[(WHOLE_SERVICE, &[])]), "10.96.0.7:80");
    assert_eq!(attempts(db, &[(WHOLE_SERVICE, &["remote"])]), "127.0.0.1:1");
    let failover = [(WHOLE_SERVICE, &[][..]), (OTHER_DATACENTER, &["remote"])];
    assert_eq!(attempts(db, &failover), "127.0.0.1:1");
    // kube-proxy knows nothing of subsets, redirects and virtual addresses.
    assert_eq!(attempts(db, &[(SUBSET, &[])]), "");
    assert_eq!(attempts(db, &[(OTHER_DATACENTER, &[])]), "");
    assert_eq!(attempts(Some("redirected"), &[(WHOLE_SERVICE, &[])]), "");
    assert_eq!(attempts(None, &[(WHOLE_SERVICE, &[])]), "");
}

#[tokio::test]
async fn scope_decides_whether_call_to_container_address_leaves_host() {
    use ServiceScope::{Cluster, Failover, Host};
    for (scope, is_running, healthy, expected) in [
        (None, false, &["remote"][..], "remote"),
        (None, true, &["remote"], "db-proxy"),
        (Some(Host), false, &["remote"], ""),
        (Some(Host), false, &["remote", "replica"], "replica"),
        (Some(Host), true, &["remote", "db-proxy"], "db-proxy"),
        (
            Some(Failover),
            false,
            &["remote", "replica"],
            "replica remote",
        ),
        (
            Some(Failover),
            true,
            &["remote", "db-proxy"],
            "db-proxy remote",
        ),
        (Some(Failover), true, &["remote"], "remote"),
        (Some(Cluster), true, &["remote"], "remote"),
        (Some(Cluster), true, &[], "db-proxy"),
    ] {
        let reached = scoped_attempts(scope, is_running, &[(WHOLE_SERVICE, healthy)]).await;
        assert_eq!(reached, expected, "{scope:?} {is_running} {healthy:?}");
    }
}

#[tokio::test]
async fn host_scope_permits_failover_target_of_config_entry() {
    let targets = [
        (WHOLE_SERVICE, &[][..]),
        ("db.default.dc2.internal.test.consul", &["remote"]),
    ];
    assert_eq!(
        scoped_attempts(Some(ServiceScope::Host), false, &targets).await,
        "remote"
    );
}

#[tokio::test]
async fn published_port_resolves_to_container_only_at_its_host_addresses() {
    let published = ContainerPlan {
        published_ports: [
            (address("0.0.0.0:8080"), 80),
            (address("172.17.0.1:8443"), 443),
        ]
        .into(),
        ..plan("172.18.0.2")
    };
    let config = RunningConfig {
        services: vec![in_container(&TwoServices::new(None).await.db, published)],
        ..RunningConfig::default()
    };
    let is_host_address =
        |ip: std::net::IpAddr| ["172.17.0.1", "10.0.0.1", "fd00::1"].contains(&&*ip.to_string());
    for (called, expected) in [
        ("10.0.0.1:8080", Some("172.18.0.2:80")),
        ("172.17.0.1:8443", Some("172.18.0.2:443")),
        ("10.0.0.1:8443", None),
        ("10.0.0.2:8080", None),
        ("[fd00::1]:8080", None),
    ] {
        let found = behind_published_port(&config, address(called), is_host_address);
        assert_eq!(
            found.map(|(_, inner)| inner),
            expected.map(address),
            "{called}"
        );
    }
}

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn plan(address: &str) -> ContainerPlan {
    ContainerPlan {
        addresses: vec![address.parse().unwrap()],
        subnets: vec![format!("{address}/16").parse().unwrap()],
        ..ContainerPlan::default()
    }
}

pub(in crate::shard) fn in_container(
    service: &MeshService,
    plan: ContainerPlan,
) -> Arc<MeshService> {
    let namespace = Arc::new(weft_capture::NetworkNamespace::new(
        plan.helper.clone(),
        plan.namespace.clone(),
    ));
    let captured = CaptureListener {
        container: Some(Arc::new(CapturedContainer {
            plan,
            namespace,
            early_connections: Arc::default(),
        })),
        bind: ContainerPlan::CAPTURED,
        address_requests: Arc::default(),
        outside_calls: Arc::default(),
    };
    Arc::new(MeshService {
        captured: Some(captured),
        ..service.clone()
    })
}

#[tokio::test]
async fn call_to_replica_address_reaches_replica_unless_rerouted() {
    let services = TwoServices::new(None).await;
    let target = |name, healthy| services.target(name, healthy, BalancingPolicy::default());
    let both = &["other", "db-proxy"][..];
    let other = &["other"][..];
    let subset = "v2.db.default.dc1.internal.test.consul";
    let far = "db.default.dc2.internal.test.consul";
    for (case, targets, expected) in [
        ("healthy", vec![target(WHOLE_SERVICE, both)], "called"),
        ("not healthy", vec![target(WHOLE_SERVICE, other)], "called"),
        ("in the subset", vec![target(subset, both)], "called"),
        ("not in the subset", vec![target(subset, other)], "any"),
        ("redirected", vec![target(far, other)], "any"),
        (
            "with a failover",
            vec![target(WHOLE_SERVICE, both), target(far, other)],
            "called, then any",
        ),
        (
            "failed over",
            vec![target(WHOLE_SERVICE, &[]), target(far, other)],
            "any",
        ),
        (
            "with a policy",
            vec![services.target(WHOLE_SERVICE, both, BalancingPolicy::RoundRobin)],
            "any",
        ),
    ] {
        assert_eq!(services.attempts(targets, false), expected, "{case}");
    }
}

#[tokio::test]
async fn stopping_replica_is_bypassed_only_if_healthy_replica_exists() {
    for (http, with_other) in [
        (None, "called, then any"),
        (Some(HttpSettings::default()), "any"),
    ] {
        let services = TwoServices::new(http).await;
        let attempts = |healthy| {
            services.attempts(
                vec![services.target(WHOLE_SERVICE, healthy, BalancingPolicy::default())],
                true,
            )
        };
        assert_eq!(
            (attempts(&["other"]), attempts(&[])),
            (with_other, "called")
        );
    }
}

#[tokio::test]
async fn container_address_resolves_only_within_caller_network() {
    let services = TwoServices::new(None).await;
    let former = FormerAddress {
        address: [172, 18, 0, 9].into(),
        service: "db".to_owned(),
        virtual_address: Some([240, 0, 0, 1].into()),
        scope: None,
    };
    let db = in_container(
        &services.db,
        ContainerPlan {
            former_addresses: vec![former],
            ..plan("172.18.0.2")
        },
    );
    let config = RunningConfig {
        services: vec![db],
        ..RunningConfig::default()
    };
    let meaning = |caller, last| {
        CalledAddress::of(
            &config,
            &in_container(&services.web, plan(caller)),
            [172, 18, 0, last].into(),
        )
    };
    assert!(matches!(
        meaning("172.18.0.3", 2),
        Some(CalledAddress::Instance(_))
    ));
    assert!(matches!(
        meaning("172.18.0.3", 9),
        Some(CalledAddress::Service(..))
    ));
    for (caller, last) in [("172.18.0.3", 4), ("172.19.0.3", 2), ("172.19.0.3", 9)] {
        assert!(meaning(caller, last).is_none(), "{caller} {last}");
    }
}

#[tokio::test]
async fn numbered_port_is_limited_to_container_and_keeps_http_rules() {
    let machine = TwoServices::new(Some(HttpSettings::default())).await.db;
    let container = in_container(&machine, plan("172.18.0.2"));
    let at =
        |service: &MeshService, port| service.application_at(Some(port)).map(|at| at.to_string());
    assert_eq!(at(&container, "@22").unwrap(), "172.18.0.2:22");
    for port in ["@127.0.0.1:22", "@172.18.0.3:22", "@", "@65536"] {
        assert_eq!(at(&container, port), None, "{port}");
    }
    assert_eq!(at(&machine, "@22"), None);
    assert_eq!(
        ["@22", "@5432", "@172.18.0.2:05432"].map(|port| container.is_http_at(Some(port))),
        [false, true, true]
    );
}

#[tokio::test]
async fn port_80_of_virtual_address_maps_to_service_port() {
    let services = TwoServices::new(None).await;
    let upstream = |name, bind, port: Option<&str>| {
        let target = UpstreamTarget {
            port: port.map(Arc::from),
            ..services.target(WHOLE_SERVICE, &[], BalancingPolicy::default())
        };
        Arc::new(OutboundListener::new(
            name,
            TcpOrUnixAddress::Tcp(address(bind)),
            vec![target],
        ))
    };
    let web = MeshService {
        outbounds: vec![
            upstream("own", "240.0.0.1:5432", None),
            upstream("numbered", "240.0.0.1:0", Some("@")),
        ],
        ..(*services.web).clone()
    };
    for (called, expected) in [
        ("240.0.0.1:5432", "own"),
        ("240.0.0.1:80", "own"),
        ("240.0.0.1:22", "numbered"),
        ("172.18.0.9:80", "numbered"),
    ] {
        assert_eq!(
            &*upstream_at(&web, [240, 0, 0, 1].into(), address(called))
                .unwrap()
                .name,
            expected,
            "{called}"
        );
    }
}

#[tokio::test]
async fn listener_query_checks_intentions_and_does_not_connect() {
    let mesh = TestMesh::new(CLUSTER);
    let near = Node::new(&mesh);
    let mut far = Node::new(&mesh);
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    far.ports.insert(
        "closed".to_owned(),
        TcpOrUnixAddress::Tcp(unused_address().await),
    );
    let bind = far
        .add_service(&mesh, "db", listener.local_addr().unwrap(), ALLOW_WEB)
        .await;
    for (caller, port, reason) in [
        ("web", "", ""),
        ("web", "closed", "proxy.no_application"),
        ("api", "closed", "intention.default_deny"),
    ] {
        near.add_caller(&mesh, caller, "db", &[bind]).await;
        let target =
            near.configured(&format!("{caller}-proxy")).outbounds[0].branches[0].targets[0].clone();
        let endpoint = probe::ProbedEndpoint {
            address: bind,
            client: target.client,
            server_name: target.server_name,
            port: format!("{}{port}", crate::wire::LISTENER_QUERY),
        };
        assert_eq!(
            tokio::task::LocalSet::new()
                .run_until(endpoint.probe())
                .await
                .reason,
            reason
        );
    }
    assert_eq!(
        listener.accept().unwrap_err().kind(),
        std::io::ErrorKind::WouldBlock
    );
}

#[tokio::test]
async fn default_idle_timeout_is_disabled_for_local_container_calls() {
    let TwoServices { db, web } = TwoServices::new(None).await;
    let caller = AuthenticatedCaller::here(web.identity.spiffe.clone());
    let timeouts = [in_container(&db, plan("172.18.0.2")), db]
        .map(|called| open_connections::idle_timeout(&called, &caller));
    assert_eq!(timeouts, [Duration::ZERO, IDLE_TIMEOUT]);
}
