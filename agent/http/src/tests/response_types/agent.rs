//! Contract tests for the endpoints about the agent and the servers.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use weft_api::agent::agent_self::AgentSelfResponse;
use weft_api::agent::findings::AgentFindingsResponse;
use weft_api::agent::members::GossipMemberEntry;
use weft_api::agent::metrics::AgentMetricsResponse;
use weft_api::catalog::ServiceInstanceEntry;
use weft_api::health::HealthCheckEntry;
use weft_api::keyring::KeyringPoolEntry;
use weft_api::mesh::ca::CaProviderResponse;
use weft_api::operator::AutopilotStateResponse;
use weft_api::upgrade::UpgradeStatusResponse;
use weft_cluster::{
    ClusterOperator, JoinTicket, OperatorError, SnapshotSource, SnapshotStream, UpgradeStatus,
};
use weft_proto::v1;

use super::{get, put};
use crate::test_doubles::{TestBackend, deps};
use crate::tests::world::{World, exchange};
use crate::{AgentDiagnostics, HttpApiConfig, HttpServer, ListenAddress};

#[tokio::test]
async fn agent_and_members_match_api_types() {
    let world = World::start().await;
    let agent: AgentSelfResponse = get(&world, "/v1/agent/self").await;
    assert_eq!(
        [&agent.config.datacenter, &agent.config.node_name],
        ["dc1", "n1"]
    );
    assert!(agent.config.server);
    assert_eq!(agent.member.addr, "127.0.0.1");
    assert_eq!(agent.stat("consul", "server"), Some("true"));

    let members: Vec<GossipMemberEntry> = get(&world, "/v1/agent/members?why=1").await;
    let member = &members[0];
    assert_eq!([&member.name, &member.addr], ["n1", "127.0.0.1"]);
    assert!(member.is_alive() && member.is_server() && member.why.suspected);

    let keyrings: Vec<KeyringPoolEntry> = get(&world, "/v1/operator/keyring").await;
    assert_eq!((keyrings[0].num_nodes, keyrings[0].keys["a2V5"]), (2, 2));
    assert_eq!(
        get::<String>(&world, "/v1/status/leader").await,
        "127.0.0.1:8300"
    );
    world.stop().await;
}

#[tokio::test]
async fn local_services_and_checks_match_api_types() {
    let world = World::start().await;
    let proxy = json!({"DestinationServiceName": "web", "DestinationServiceID": "web-1",
        "LocalServiceAddress": "10.0.0.8", "LocalServicePort": 80});
    let service = json!({"ID": "p", "Name": "web-proxy", "Kind": "connect-proxy", "Port": 21_000,
        "Address": "10.0.0.7", "Proxy": proxy, "Check": {"CheckID": "c", "Name": "alive", "TTL": "1h"}});
    put(&world, "/v1/agent/service/register", service).await;

    let services: BTreeMap<String, ServiceInstanceEntry> = get(&world, "/v1/agent/services").await;
    let service = &services["p"];
    assert_eq!(
        [
            &service.id,
            &service.service,
            &service.kind,
            &service.address
        ],
        ["p", "web-proxy", "connect-proxy", "10.0.0.7"]
    );
    let proxy = &service.proxy;
    assert_eq!(
        [
            &proxy.destination_service_name,
            &proxy.destination_service_id
        ],
        ["web", "web-1"]
    );
    assert_eq!(
        (&*proxy.local_service_address, proxy.local_service_port),
        ("10.0.0.8", 80)
    );

    let checks: BTreeMap<String, HealthCheckEntry> = get(&world, "/v1/agent/checks").await;
    let check = &checks["c"];
    assert_eq!(
        [&check.node, &check.check_id, &check.name, &check.status],
        ["n1", "c", "alive", "critical"]
    );
    assert_eq!(
        [&check.service_id, &check.service_name, &check.check_type],
        ["p", "web-proxy", "ttl"]
    );
    world.stop().await;
}

#[tokio::test]
async fn host_matches_api_type() {
    let world = World::start().await;
    let response = world.get("/v1/agent/host").await.json();
    let host: weft_api::agent::host::AgentHostResponse = weft_api::decode(&response).unwrap();
    assert!(host.memory.total > 0 && host.memory.available > 0 && host.disk.total > 0);
    // A file system may be full or have no inode counts, so compare these fields with the JSON.
    assert_eq!(response["Disk"]["free"], host.disk.free);
    assert_eq!(response["Disk"]["inodesTotal"], host.disk.inodes_total);
    assert_eq!(response["Disk"]["inodesFree"], host.disk.inodes_free);
    world.stop().await;
}

#[tokio::test]
async fn metrics_match_api_type() {
    let metrics: AgentMetricsResponse = get_from_healthy_server("/v1/agent/metrics").await;
    let gauge = metrics
        .gauges
        .iter()
        .find(|gauge| gauge.name == "rows")
        .unwrap();
    assert_eq!((gauge.value, gauge.label("table")), (Some(7.0), Some("kv")));
    assert!(
        metrics
            .counters
            .iter()
            .any(|counter| counter.name == "calls_total")
    );
}

#[tokio::test]
async fn operator_responses_match_api_types() {
    let state: AutopilotStateResponse =
        get_from_healthy_server("/v1/operator/autopilot/state").await;
    assert_eq!(state.failure_tolerance, 1);
    let server = &state.servers["r1"];
    assert!(server.healthy);
    assert_eq!(
        [&server.name, &server.address, &server.node_type],
        ["s1", "10.0.0.1:8300", "voter"]
    );
    assert_eq!(
        [&server.node_status, &server.last_contact],
        ["none", "never"]
    );

    let ca: CaProviderResponse = get_from_healthy_server("/v1/operator/ca/provider").await;
    assert_eq!(
        [ca.provider, ca.reason, ca.problem],
        ["vault", "vault.sealed", "sealed"]
    );
    assert!(ca.token_expires.is_some());

    let response: Value = get_from_healthy_server("/v1/operator/upgrade").await;
    let upgrade: UpgradeStatusResponse = weft_api::decode(&response).unwrap();
    assert_eq!(upgrade.members[0].node, "n1");
    assert_eq!(
        response["Members"][0]["IgnoresProtections"],
        upgrade.members[0].ignores_protections
    );
}

#[tokio::test]
async fn own_findings_match_api_type() {
    let mut response: AgentFindingsResponse = get_from_healthy_server("/v1/agent/findings").await;
    let finding = response.findings.remove(0);
    assert_eq!(
        [finding.id, finding.status, finding.detail, finding.hint],
        ["views.served", "critical", "detail", "hint"]
    );
}

/// Starts an API with two metrics and with [`HealthyServers`], and decodes its response to one GET request.
async fn get_from_healthy_server<T: DeserializeOwned + Default>(path: &str) -> T {
    use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};

    let mut deps = deps(&Arc::new(TestBackend::new()), &Arc::default());
    deps.operator = Arc::new(HealthyServers);
    let rows = Family::<[(&str, &str); 1], Gauge>::default();
    rows.get_or_create(&[("table", "kv")]).set(7);
    deps.registry.lock().register("rows", "Rows", rows);
    deps.registry
        .lock()
        .register("calls", "Calls", Counter::<u64>::default());
    let config = HttpApiConfig {
        addresses: vec![ListenAddress::Tcp(([127, 0, 0, 1], 0).into())],
        ..Default::default()
    };
    let shutdown = CancellationToken::new();
    let server = HttpServer::start(config, deps, shutdown.clone())
        .await
        .unwrap();
    let diagnostics: Arc<dyn AgentDiagnostics> = Arc::new(OneFinding);
    server
        .in_process()
        .attach_diagnostics(Arc::downgrade(&diagnostics));

    let stream = TcpStream::connect(server.addresses()[0]).await.unwrap();
    let response = exchange(stream, &format!("GET {path}"), b"", "").await;
    shutdown.cancel();
    server.stopped().await;
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    weft_api::decode(&response.json()).unwrap()
}

/// Diagnostics that report a single finding.
struct OneFinding;

#[async_trait]
impl AgentDiagnostics for OneFinding {
    fn history(&self, _: &dyn Fn(&str) -> bool) -> Value {
        Value::Null
    }

    async fn passive_findings(&self) -> Option<Arc<[v1::ObservedFinding]>> {
        let finding = v1::ObservedFinding {
            id: "views.served".to_owned(),
            status: "critical".to_owned(),
            detail: "detail".to_owned(),
            hint: "hint".to_owned(),
            ..Default::default()
        };
        Some([finding].into())
    }

    async fn cluster_findings(&self) -> Option<Arc<[v1::ObservedFinding]>> {
        None
    }
}

/// Three healthy voters that report their status and reject all changes.
struct HealthyServers;

#[async_trait]
impl ClusterOperator for HealthyServers {
    async fn raft_configuration(&self, _: bool) -> Result<v1::RaftPeers, OperatorError> {
        let peers = (1..=3).map(|number| v1::RaftPeer {
            raft_id: format!("r{number}"),
            node_name: format!("s{number}"),
            address: format!("10.0.0.{number}:8300"),
            voter: true,
            healthy: true,
            ..Default::default()
        });
        Ok(v1::RaftPeers {
            index: 1,
            peers: peers.collect(),
        })
    }

    async fn ca(&self, _: v1::ca_request::Op) -> Result<v1::CaReply, OperatorError> {
        let provider = v1::CaProviderStatus {
            name: "vault".to_owned(),
            reason: "vault.sealed".to_owned(),
            problem: "sealed".to_owned(),
            token_expires_millis: 1,
        };
        let issued = v1::CaIssuedLeaves {
            provider: Some(provider),
            ..Default::default()
        };
        Ok(v1::CaReply {
            result: Some(v1::ca_reply::Result::Issued(issued)),
        })
    }

    async fn upgrade(&self, _: bool) -> Result<UpgradeStatus, OperatorError> {
        Ok(UpgradeStatus {
            cluster_version: 1,
            target_version: 1,
            waiting_for: Vec::new(),
            finalize_at: None,
        })
    }

    fn leader(&self) -> Option<String> {
        None
    }

    fn peers(&self) -> Vec<String> {
        Vec::new()
    }

    fn stats(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        BTreeMap::new()
    }

    async fn remove_peer(&self, _: Option<String>, _: Option<String>) -> Result<(), OperatorError> {
        Err(OperatorError::NoLeader)
    }

    async fn transfer_leader(&self, _: Option<String>) -> Result<(), OperatorError> {
        Err(OperatorError::NoLeader)
    }

    async fn snapshot_save(&self, _: bool) -> Result<(u64, SnapshotStream), OperatorError> {
        Err(OperatorError::NoLeader)
    }

    async fn snapshot_restore(
        &self,
        _: SnapshotSource,
        _: bool,
    ) -> Result<Vec<String>, OperatorError> {
        Err(OperatorError::NoLeader)
    }

    async fn join_ticket(&self, _: v1::JoinTicket) -> Result<JoinTicket, OperatorError> {
        Err(OperatorError::NoLeader)
    }
}
