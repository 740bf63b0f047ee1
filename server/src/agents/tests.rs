//! Tests for the agents' gRPC service, using an in-memory server with ACLs enabled.

use tonic::Request;
use weft_proto::v1::agents_server::Agents as _;

use super::*;
use crate::access::tests::{
    MANAGEMENT, collect_reports, create_token, default_allow_server, default_deny_server, service,
};
use crate::server::Server;

fn agent(server: &Server) -> AgentRpcService {
    AgentRpcService {
        sidecar: None,
        endpoint: server.parts.agents.clone(),
        node: "n1".into(),
        address: SocketAddr::from(([10, 0, 0, 1], 4000)),
    }
}

async fn rows(server: &Server, token: &str) -> Result<v1::NodeRowsReply, Status> {
    let request = v1::NodeRowsRequest {
        node: "n1".into(),
        token: token.into(),
        ..v1::NodeRowsRequest::default()
    };
    let reply = agent(server).node_rows(Request::new(request)).await;
    reply.map(tonic::Response::into_inner)
}

/// Registers an instance of `web` and returns `true` if the registration was allowed.
async fn try_register(server: &Server, token: &str) -> bool {
    let stamped = v1::Stamped {
        command: Some(service("w1", "web")),
        ..v1::Stamped::default()
    };
    let sync = v1::SyncRequest {
        command: stamped.encode_to_vec().into(),
        token: token.into(),
    };
    let reply = agent(server).sync(Request::new(sync)).await.unwrap();
    let result = reply.into_inner().result;
    matches!(result, Some(v1::write_reply::Result::Outcome(_)))
}

/// Reports the coordinate of the agent's node. Returns the failure kind if the report was rejected.
async fn report_coordinate(server: &Server, token: &str) -> Option<v1::WriteFailureKind> {
    let report = v1::ReportCoordinateRequest {
        coordinate: Some(v1::Coordinate {
            node: "n1".into(),
            ..v1::Coordinate::default()
        }),
        token: token.into(),
    };
    let reply = agent(server).report_coordinate(Request::new(report)).await;
    let failure = reply.unwrap().into_inner().failure;
    failure.map(|failure| failure.kind())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_rows_requires_token_with_node_access() {
    let server = default_deny_server().await;
    for (id, name) in [("w1", "web"), ("d1", "db")] {
        let written = server.register(service(id, name), MANAGEMENT).await;
        assert!(written.is_ok(), "{written:?}");
    }
    let node = (v1::AclRuleResource::Node, "n1");
    let other = (v1::AclRuleResource::Node, "n2");
    let web = (v1::AclRuleResource::Service, "web");
    create_token(&server, "of-n1", &[node], 0).await;
    create_token(&server, "of-n2", &[other, web], 0).await;
    let reply = rows(&server, "of-n1").await.unwrap();
    assert_eq!(reply.services.len(), 2, "all that it could remove");
    for (token, expected, remedy) in [
        (
            "of-n2",
            "lacks permission 'node:read' on \"n1\"",
            "acl.tokens.agent",
        ),
        ("wrong", "ACL not found", "new join token"),
    ] {
        let status = rows(&server, token).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied);
        let why = status.message();
        assert!(why.contains(expected) && why.contains(remedy), "{why}");
    }
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_writes_are_authorized_with_request_token() {
    let server = default_deny_server().await;
    let written = server.register(service("w1", "web"), MANAGEMENT).await;
    assert!(written.is_ok(), "{written:?}");
    for (token, is_allowed) in [(MANAGEMENT, true), ("", false)] {
        assert_eq!(try_register(&server, token).await, is_allowed);
        let expected = (!is_allowed).then_some(v1::WriteFailureKind::Denied);
        assert_eq!(report_coordinate(&server, token).await, expected);
    }
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_allowed_only_by_default_policy_is_reported_once() {
    let server = default_allow_server().await;
    let node = (v1::AclRuleResource::Node, "n1");
    let web = (v1::AclRuleResource::Service, "web");
    create_token(&server, "of-agent", &[node, web], 0).await;
    let reports = collect_reports(&server);
    for token in ["of-agent", ""] {
        assert!(try_register(&server, token).await);
        assert!(rows(&server, token).await.is_ok());
        assert_eq!(report_coordinate(&server, token).await, None);
    }
    let expected = [
        "service:write web 10.0.0.1",
        "node:read n1 10.0.0.1",
        "node:write n1 10.0.0.1",
    ];
    assert_eq!(*reports.lock(), expected);
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_can_report_observations_only_for_own_node() {
    let server = default_deny_server().await;
    server.observe(v1::ObserveRequest::default()).await;
    let report = async || {
        let report = v1::NodeReport {
            node_name: "n2".into(),
            ..v1::NodeReport::default()
        };
        let reply = agent(&server).report(Request::new(report)).await;
        reply.unwrap().into_inner().wants_complete
    };
    assert!(report().await, "the node is not in the catalog yet");
    let written = server.register(service("w1", "web"), MANAGEMENT).await;
    assert!(written.is_ok(), "{written:?}");
    assert!(
        report().await,
        "the first report here is not a complete one"
    );
    assert!(!report().await);
    let query = v1::ObserveRequest {
        proxies: true,
        ..v1::ObserveRequest::default()
    };
    let reports = server.observe(query).await.reply.reports;
    let nodes: Vec<_> = reports.iter().map(|report| &report.node_name).collect();
    assert_eq!(nodes, ["n1"]);
    server.shutdown().await;
}
