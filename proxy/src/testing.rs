//! Test helpers: connected sockets, a shard-like runtime, and certificates from a test CA.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::LocalSet;
use weft_identity::ca::{
    Authority, SpiffeId, TrustBundle, TrustDomain, create_request, csr_public_key,
};
use weft_proto::clock::{Clock as _, SystemClock};

use crate::plan::{LeafPlan, MeshTrust};
use crate::tls::{PreparedLeaf, ProxyTls};

const DAY: Duration = Duration::from_secs(86_400);
pub(crate) const CLUSTER: &str = "11111111-2222-3333-4444-555555555555";

/// Returns the client and server ends of a new TCP connection.
pub(crate) async fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let calling = TcpStream::connect(listener.local_addr().unwrap());
    let (called, calling) = tokio::join!(listener.accept(), calling);
    (calling.unwrap(), called.unwrap().0)
}

/// Runs a test that may use `spawn_local`. The five-minute timeout catches hangs without failing tests on a busy
/// machine.
pub(crate) fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    LocalSet::new().block_on(&runtime, async {
        tokio::time::timeout(Duration::from_mins(5), test)
            .await
            .expect("in time");
    });
}

/// A certificate authority with its trust domain.
pub(crate) struct TestMesh {
    domain: TrustDomain,
    authority: Authority,
}

impl TestMesh {
    pub(crate) fn new(cluster: &str) -> Self {
        let domain = TrustDomain::from_cluster_id(cluster).unwrap();
        let now = SystemClock::new().wall();
        let pems = Authority::create(&domain, DAY * 30, now).unwrap();
        let authority = Authority::load(&pems, &domain, now).unwrap();
        Self { domain, authority }
    }

    pub(crate) fn bundle(&self) -> TrustBundle {
        TrustBundle::new(self.domain.clone(), [self.authority.certificate()]).unwrap()
    }

    pub(crate) fn spiffe(&self, service: &str) -> SpiffeId {
        SpiffeId::service(&self.domain, "dc1", service).unwrap()
    }

    /// Returns the trusted roots in the form that a control plane sends.
    pub(crate) fn trust(&self) -> MeshTrust {
        MeshTrust {
            domain: self.domain.clone(),
            roots: vec![self.authority.certificate().to_owned()],
            cut_offs: Vec::new(),
        }
    }

    pub(crate) fn leaf(&self, tls: &ProxyTls, service: &str) -> PreparedLeaf {
        let leaf = self.leaf_plan(service);
        tls.leaf(leaf.spiffe, &leaf.chain, leaf.key.reveal())
            .unwrap()
    }

    pub(crate) fn leaf_plan(&self, service: &str) -> LeafPlan {
        let spiffe = self.spiffe(service);
        let request = create_request(&spiffe.to_string()).unwrap();
        let key = csr_public_key(&request.request).unwrap();
        let now = SystemClock::new().wall();
        let signed = self.authority.sign_leaf(&spiffe, &key, DAY, now).unwrap();
        LeafPlan {
            spiffe,
            serial: String::new(),
            chain: signed.certificate,
            key: request.key,
        }
    }
}

/// Returns both ends of a simulated link with unlimited bandwidth and a latency of `delay` in each direction.
pub(crate) fn long_link(delay: Duration) -> (DuplexStream, DuplexStream) {
    let [(one, near), (other, far)] = [(); 2].map(|()| tokio::io::duplex(1 << 20));
    let near = tokio::io::split(near);
    let far = tokio::io::split(far);
    for (mut from, mut to) in [(near.0, far.1), (far.0, near.1)] {
        let (sent, mut in_flight) = tokio::sync::mpsc::channel(1 << 16);
        tokio::spawn(async move {
            let mut bytes = vec![0; 1 << 16];
            while let Ok(count @ 1..) = from.read(&mut bytes).await {
                let _ = sent
                    .send((tokio::time::Instant::now() + delay, bytes[..count].to_vec()))
                    .await;
            }
        });
        tokio::spawn(async move {
            while let Some((due, bytes)) = in_flight.recv().await {
                tokio::time::sleep_until(due).await;
                let _ = to.write_all(&bytes).await;
            }
        });
    }
    (one, other)
}
