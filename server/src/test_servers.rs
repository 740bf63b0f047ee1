//! Helpers that start in-memory test servers on loopback.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use bytes::Bytes;
use weft_proto::clock::SystemClock;

use crate::config::{BootstrapMode, ServerConfig, for_tests};
use crate::server::Server;

/// Returns a loopback address with a free port.
pub(crate) fn free_address() -> SocketAddr {
    let free = TcpListener::bind("127.0.0.1:0").unwrap();
    free.local_addr().unwrap()
}

/// Returns the configuration of a test server that other cluster members can connect to.
pub(crate) fn member_config(name: &str, bootstrap: BootstrapMode) -> ServerConfig {
    let address = free_address();
    ServerConfig {
        node_name: name.into(),
        rpc_bind: address,
        rpc_advertise: address,
        bootstrap,
        ..for_tests()
    }
}

pub(crate) async fn start(config: ServerConfig) -> Server {
    let clock = Arc::new(SystemClock::new());
    let server = Server::start(config, None, Bytes::new(), clock).await;
    server.unwrap()
}

pub(crate) async fn start_member(name: &str, bootstrap: BootstrapMode) -> Server {
    start(member_config(name, bootstrap)).await
}
