//! Tests for a server in a secondary datacenter that other datacenters mistake for the primary.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use weft_cluster::{RelayCall, RelayError, RelayedBody, RequestRelay};

use super::world::exchange;
use crate::test_doubles::{TestBackend, TestCluster, deps};
use crate::{HttpApiConfig, HttpDependencies, HttpServer, ListenAddress};

/// A primary datacenter that is unreachable.
struct UnreachablePrimary;

#[async_trait]
impl RequestRelay for UnreachablePrimary {
    async fn relay(&self, _call: RelayCall) -> Result<http::Response<RelayedBody>, RelayError> {
        Err(RelayError::NoServers)
    }
}

#[tokio::test]
async fn secondary_rejects_replication_and_already_forwarded_writes() {
    let backend = Arc::new(TestBackend::new());
    let deps = HttpDependencies {
        primary: Some(Arc::new(UnreachablePrimary)),
        ..deps(&backend, &Arc::new(TestCluster::default()))
    };
    let config = HttpApiConfig {
        addresses: vec![ListenAddress::Tcp(([127, 0, 0, 1], 0).into())],
        ..HttpApiConfig::default()
    };
    let shutdown = CancellationToken::new();
    let server = HttpServer::start(config, deps, shutdown.clone());
    let server = server.await.unwrap();
    let entry = r#"{"Kind":"service-defaults","Name":"web"}"#;
    let forwarded = "X-Weft-Origin-Datacenter: dc2\r\n";
    for (request, body, headers, reason) in [
        (
            "GET /v1/internal/replication/config-entries",
            "",
            "",
            "dc.primary",
        ),
        ("GET /v1/internal/replication/ca", "", "", "dc.primary"),
        ("PUT /v1/config", entry, forwarded, "dc.primary"),
        ("PUT /v1/config", entry, "", "rpc.no_servers"),
    ] {
        let stream = TcpStream::connect(server.addresses()[0]).await.unwrap();
        let answer = exchange(stream, request, body.as_bytes(), headers).await;
        let found = (answer.status, answer.header("X-Weft-Reason"));
        assert_eq!(found, (500, reason), "{request}: {}", answer.text());
    }
    shutdown.cancel();
    server.stopped().await;
}
