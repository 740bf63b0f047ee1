//! Configuration values and contexts for tests that do not start a shard.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::intention::requests::RequestRules;
use weft_proto::clock::SystemClock;

use super::node::intentions;
use crate::config::{
    ConcurrencyLimit, InboundListener, MeshService, PlaintextPolicy, TcpOrUnixAddress,
};
use crate::jwt::RequestTokenVerifier;
use crate::shard::context::ShardContext;
use crate::testing::TestMesh;
use crate::tls::{ProxyTls, ServiceIdentity};

/// Returns a context with an empty configuration.
pub(in crate::shard) fn context() -> Rc<ShardContext> {
    Rc::new(ShardContext::new(Arc::new(SystemClock::new()), 1))
}

/// Returns a service without listeners or upstreams.
pub(in crate::shard) fn service(mesh: &TestMesh, name: &str) -> MeshService {
    let tls = ProxyTls::new(mesh.bundle());
    service_with_identity(name, tls.identity(&mesh.leaf(&tls, name), 1).unwrap())
}

pub(super) fn service_with_identity(name: &str, identity: ServiceIdentity) -> MeshService {
    MeshService {
        id: format!("{name}-proxy").into(),
        name: name.into(),
        identity: Arc::new(identity),
        inbound: None,
        outbounds: Vec::new(),
        captured: None,
        gateway_ports: Vec::new(),
        gateway_rates: Vec::new(),
        exposed: Vec::new(),
        log: None,
        tracer: None,
        outage_timeout: Duration::ZERO,
    }
}

/// Returns a TCP listener for the application at `app`. `sources` contains the intention sources as JSON.
pub(in crate::shard) fn inbound(
    bind: SocketAddr,
    app: SocketAddr,
    sources: &str,
) -> InboundListener {
    InboundListener {
        bind,
        application: TcpOrUnixAddress::Tcp(app),
        ports: BTreeMap::new(),
        connect_timeout: Duration::from_secs(1),
        handshake_timeout: Duration::from_secs(2),
        idle_timeout: Duration::ZERO,
        gate: ConcurrencyLimit::new(100),
        intentions: intentions(sources),
        rules: RequestRules::new(intentions(sources).entries()),
        http: None,
        rates: Vec::new(),
        plaintext: PlaintextPolicy::NotCaptured,
        tokens: RequestTokenVerifier::new(&[]),
        external: None,
        peers: Vec::new(),
        authorizers: Vec::new(),
    }
}
