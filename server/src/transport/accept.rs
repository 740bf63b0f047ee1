//! Accepts connections on the server port, performs the TLS handshake, and dispatches each connection by its protocol
//! byte.
//!
//! Handshakes with unknown hosts never run on the Raft runtime, so that a thousand connecting agents cannot delay a
//! heartbeat.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use weft_base::LogThrottle;
use weft_proto::clock::Clock;
use weft_proto::v1;

use super::connection_limit::{AddressPermit, ConnectionsByAddress, MaxConns, PermittedConnection};
use super::movable_socket::{MovableSocket, SocketMove};
use super::{
    AGENT, DETOUR, ENROL, RAFT, RPC, RPC_DETOUR, RpcTls, SIDECAR, ServerPortConnection,
    ServerTransport, TLS_HANDSHAKE, datacenters, detour, greeting, prepare,
};
use super::{AgentAdmission, AgentCredential, AgentKind};

/// Accepts connections on the server port and dispatches them by protocol.
pub(crate) struct ServerPortAcceptor {
    pub(crate) listener: TcpListener,
    /// Provides the addresses of the servers to which connections may be forwarded.
    transport: Arc<ServerTransport>,
    pub(crate) tls: Option<Arc<dyn RpcTls>>,
    pub(crate) handshake_timeout: Duration,
    pub(crate) max_conns_per_client: Arc<MaxConns>,
    /// The welcome message that this server sends to client agents of its datacenter.
    pub(crate) us: v1::AgentWelcome,
    /// Runtime for all connections that do not come from servers.
    pub(crate) general: Handle,
    /// Checks whether an address belongs to a known server. Unknown servers are still served, but API load may delay
    /// them.
    pub(crate) is_server: IsServer,
    admission: AgentAdmission,
}

/// Returns `true` if the address belongs to a known server.
pub(crate) type IsServer = Box<dyn Fn(IpAddr) -> bool + Send + Sync>;

impl ServerTransport {
    /// Creates an acceptor that uses this transport's TLS settings. Non-server connections run on the current runtime.
    pub(crate) fn acceptor(
        &self,
        listener: TcpListener,
        handshake_timeout: Duration,
        max_conns_per_client: Arc<MaxConns>,
        us: v1::AgentWelcome,
        is_server: IsServer,
        admission: AgentAdmission,
    ) -> ServerPortAcceptor {
        ServerPortAcceptor {
            listener,
            us,
            transport: Arc::new(self.clone()),
            tls: self.tls.clone(),
            handshake_timeout,
            max_conns_per_client,
            general: Handle::current(),
            is_server,
            admission,
        }
    }
}

impl ServerPortAcceptor {
    /// Accepts connections until `stop` resolves.
    ///
    /// Raft connections are passed to `raft`, RPC connections to `rpc`, client agent connections to `agents`, and
    /// certificate requests to `enrol`. `agents` also receives a future, and must close the connection when it
    /// resolves.
    pub(crate) async fn run(
        self,
        raft: impl Fn(ServerPortConnection) + Clone + Send + 'static,
        rpc: mpsc::Sender<io::Result<PermittedConnection>>,
        agents: impl Fn(PermittedConnection, v1::AgentGreeting, AgentKind, BoxFuture<'static, ()>)
        + Clone
        + Send
        + 'static,
        enrol: impl Fn(PermittedConnection) + Clone + Send + 'static,
        stop: impl Future<Output = ()>,
    ) {
        let of_remote_servers = ConnectionsByAddress::default();
        let refusal_log = Arc::new(RefusalLog::new(Arc::clone(
            &self.max_conns_per_client.clock,
        )));
        tokio::pin!(stop);
        // Convert the listener here, so that it is registered with the current runtime.
        let listener = match tokio::net::TcpListener::from_std(self.listener) {
            Ok(listener) => listener,
            Err(cause) => {
                return tracing::error!(error = %cause, "cannot accept connections on the server port");
            }
        };
        loop {
            let accepted = tokio::select! { biased; () = &mut stop => return, accepted = listener.accept() => accepted };
            let (tcp, from) = match accepted {
                Ok(accepted) => accepted,
                Err(cause) => {
                    // Usually out of file descriptors: wait a little instead of spinning.
                    tracing::warn!(error = %cause, "cannot accept on the server port");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            let of_agents = self.max_conns_per_client.get();
            let limit = self.transport.connection_limit(from.ip(), of_agents);
            let counts = if limit == of_agents {
                &self.max_conns_per_client.open
            } else {
                &of_remote_servers
            };
            let Some(address_permit) = AddressPermit::take(counts, from.ip(), limit) else {
                self.max_conns_per_client.refused(from, limit);
                continue;
            };
            let tls = self.tls.clone();
            let limit = self.handshake_timeout;
            let us = self.us.clone();
            let raft = raft.clone();
            let rpc = rpc.clone();
            let agents = agents.clone();
            let enrol = enrol.clone();
            let home = if (self.is_server)(from.ip()) {
                Handle::current()
            } else {
                self.general.clone()
            };
            let refusal_log = Arc::clone(&refusal_log);
            let admission = self.admission.clone();
            let transport = Arc::clone(&self.transport);
            // Deregister the socket here; the target runtime registers it again.
            let tcp = tcp.into_std();
            home.spawn(async move {
                let moves = SocketMove::default();
                let opening = async {
                    let tcp = TcpStream::from_std(tcp?)?;
                    identify_protocol(tls, tcp, moves.clone(), &us, &admission).await
                };
                match tokio::time::timeout(limit, opening).await {
                    Ok(Ok((kind, stream))) => {
                        // Re-register the socket on its next use, because the service may run on a different runtime.
                        moves.request();
                        let permitted =
                            PermittedConnection::new(stream, from, address_permit, None);
                        match kind {
                            ConnectionKind::Raft => raft(Box::new(permitted)),
                            // If the RPC service has stopped, the connection is dropped and closed.
                            ConnectionKind::Rpc => drop(rpc.send(Ok(permitted)).await),
                            ConnectionKind::Agent(greeting, credential) => {
                                let refused = admission.until_refused(greeting.clone(), credential);
                                agents(permitted, greeting, AgentKind::Full, Box::pin(refused));
                            }
                            ConnectionKind::Sidecar(greeting) => {
                                let refused = admission
                                    .until_refused(greeting.clone(), AgentCredential::NotRequired);
                                agents(permitted, greeting, AgentKind::Sidecar, Box::pin(refused));
                            }
                            ConnectionKind::RemoteServer(greeting) => {
                                let never = Box::pin(std::future::pending());
                                agents(permitted, greeting, AgentKind::Full, never);
                            }
                            ConnectionKind::Datacenter(greeting, credential) => {
                                forward_agent(
                                    &transport, admission, permitted, greeting, credential,
                                )
                                .await;
                            }
                            ConnectionKind::Enrol => enrol(permitted),
                            ConnectionKind::Detour { to, is_rpc } => {
                                detour::forward(&transport, Box::new(permitted), &to, is_rpc).await;
                            }
                        }
                    }
                    // This is not a rejection. The client found another route or was only probing the port.
                    Ok(Err(cause)) if cause.kind() == io::ErrorKind::UnexpectedEof => {
                        tracing::debug!(
                            peer.addr = %from,
                            "a client closed its connection to the server port without a request"
                        );
                    }
                    Ok(Err(cause)) => refusal_log.refused(from, &cause.to_string()),
                    Err(_) => refusal_log.refused(
                        from,
                        &format!("no handshake within limits.rpc_handshake_timeout ({limit:?})"),
                    ),
                }
            });
        }
    }
}

/// Forwards an agent's connection to another datacenter, until the agent is rejected or its delegated token changes.
async fn forward_agent(
    transport: &ServerTransport,
    admission: AgentAdmission,
    connection: PermittedConnection,
    mut greeting: v1::AgentGreeting,
    credential: AgentCredential,
) {
    greeting.delegated_token = admission.delegated_token(&greeting, &credential);
    let outdated = admission
        .clone()
        .until_delegation_changes(greeting.clone(), credential.clone());
    tokio::select! {
        () = admission.until_refused(greeting.clone(), credential) => {}
        () = outdated => {}
        () = datacenters::forward(transport, connection, greeting) => {}
    }
}

/// Protocol of an accepted connection.
#[derive(Debug)]
enum ConnectionKind {
    Raft,
    Rpc,
    Agent(v1::AgentGreeting, AgentCredential),
    Sidecar(v1::AgentGreeting),
    /// A server of another datacenter, connecting for itself or on behalf of an agent.
    RemoteServer(v1::AgentGreeting),
    /// A local agent to be forwarded to a server of another datacenter.
    Datacenter(v1::AgentGreeting, AgentCredential),
    Enrol,
    /// A connection to be relayed to the server at address `to`.
    Detour {
        to: String,
        is_rpc: bool,
    },
}

async fn identify_protocol(
    tls: Option<Arc<dyn RpcTls>>,
    tcp: TcpStream,
    moves: SocketMove,
    us: &v1::AgentWelcome,
    admission: &AgentAdmission,
) -> io::Result<(ConnectionKind, ServerPortConnection)> {
    prepare(&tcp)?;
    let mut first = [0; 1];
    if tcp.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut tcp = MovableSocket::new(tcp, moves);
    if first[0] == ENROL {
        tcp.read_exact(&mut first).await?;
        return Ok((ConnectionKind::Enrol, Box::new(tcp)));
    }
    let mut server_of = None;
    let mut credential = AgentCredential::NotRequired;
    let (mut stream, no_server): (ServerPortConnection, _) = match (tls, first[0] == TLS_HANDSHAKE)
    {
        (Some(tls), true) => {
            let accepted = tls.accept(tcp).await?;
            server_of = accepted.server_of;
            credential = accepted.credential;
            (accepted.stream, accepted.not_a_server)
        }
        (Some(tls), false) if tls.required() => {
            if matches!(first[0], AGENT | SIDECAR) {
                greeting::refuse_greeting(&mut tcp, "rpc.tls_required", CLEAR_TEXT).await;
            }
            return Err(refuse(CLEAR_TEXT));
        }
        (None, true) => {
            return Err(refuse(
                "TLS connection to a port without TLS; set tls.defaults.cert_file and key_file here, or disable verify_outgoing at the caller",
            ));
        }
        (_, false) => (Box::new(tcp), None),
    };
    let kind = match stream.read_u8().await? {
        RAFT => ConnectionKind::Raft,
        RPC => ConnectionKind::Rpc,
        kind @ (DETOUR | RPC_DETOUR) => {
            if let Some(refusal) = no_server {
                return Err(refusal);
            }
            let to = detour::destination(&mut stream).await?;
            let is_rpc = kind == RPC_DETOUR;
            ConnectionKind::Detour { to, is_rpc }
        }
        AGENT => {
            let refusal = |greeting: &v1::AgentGreeting| admission.refusal(greeting, &credential);
            let greeting =
                greeting::accept_greeting(&mut stream, us, server_of.as_deref(), refusal).await?;
            let kind = if greeting.datacenter != us.datacenter {
                ConnectionKind::Datacenter(greeting, credential)
            } else if greeting.origin.is_empty() || greeting.origin == us.datacenter {
                ConnectionKind::Agent(greeting, credential)
            } else {
                ConnectionKind::RemoteServer(greeting)
            };
            return Ok((kind, stream));
        }
        SIDECAR => {
            let refusal = |greeting: &v1::AgentGreeting| admission.sidecar_refusal(greeting);
            let greeting = greeting::accept_sidecar_greeting(&mut stream, us, refusal).await?;
            return Ok((ConnectionKind::Sidecar(greeting), stream));
        }
        other => {
            return Err(refuse(&format!(
                "unknown protocol byte 0x{other:02x}; is the client a weft agent of a compatible version?"
            )));
        }
    };
    no_server.map_or(Ok((kind, stream)), Err)
}

const CLEAR_TEXT: &str = "clear text on a port that requires TLS (tls.internal_rpc.verify_incoming); give the caller a certificate and verify_outgoing";

fn refuse(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_owned())
}

/// Logs refused connections once per address and reason: an agent with the wrong certificate retries several times a
/// second, and there may be hundreds of agents.
struct RefusalLog {
    throttle: Mutex<LogThrottle<(IpAddr, String)>>,
    clock: Arc<dyn Clock>,
}

impl RefusalLog {
    fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            throttle: Mutex::new(LogThrottle::new(std::time::Duration::from_secs(30))),
            clock,
        }
    }

    fn refused(&self, from: SocketAddr, why: &str) {
        if self.is_first(from, why) {
            tracing::warn!(peer.addr = %from, error = why, "connection to the server port refused");
        } else {
            tracing::debug!(peer.addr = %from, error = why, "connection to the server port refused again");
        }
    }

    /// Returns `true` unless this address was recently refused for the same reason.
    fn is_first(&self, from: SocketAddr, why: &str) -> bool {
        // Strip the address from the message, because the client's port differs on each attempt.
        let subject = (from.ip(), why.replace(&from.to_string(), ""));
        let mut throttle = self.throttle.lock();
        throttle.should_log(self.clock.monotonic(), subject)
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use futures::future::BoxFuture;
    use socket2::SockRef;
    use tokio::io::AsyncWriteExt;
    use weft_raft::RaftStream;

    use super::super::{AcceptedTls, KEEPALIVE_IDLE, connect, is_at};
    use super::*;

    #[test]
    fn repeated_refusal_is_logged_once() {
        let refusal_log = RefusalLog::new(Arc::new(weft_proto::clock::SystemClock::new()));
        let is_first = |from: &str, why: &str| refusal_log.is_first(from.parse().unwrap(), why);
        assert!(is_first(
            "10.0.0.1:4000",
            "handshake with 10.0.0.1:4000 failed"
        ));
        assert!(!is_first(
            "10.0.0.1:4001",
            "handshake with 10.0.0.1:4001 failed"
        ));
        assert!(is_first("10.0.0.1:4002", "clear text"));
        assert!(is_first("10.0.0.2:4000", "clear text"));
    }

    /// Mock TLS implementation that only records the thread on which it was called.
    struct ThreadRecordingTls(std::sync::mpsc::Sender<std::thread::ThreadId>);

    impl RpcTls for ThreadRecordingTls {
        fn accept(&self, _: MovableSocket) -> BoxFuture<'static, io::Result<AcceptedTls>> {
            let noted = self.0.clone();
            Box::pin(async move {
                noted.send(std::thread::current().id()).unwrap();
                Err(refuse("no TLS in this test"))
            })
        }
        fn connect(&self, _: TcpStream) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>> {
            Box::pin(async { Err(refuse("no TLS in this test")) })
        }
        fn connect_to_datacenter(
            &self,
            _: TcpStream,
            _: &str,
        ) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>> {
            Box::pin(async { Err(refuse("no TLS in this test")) })
        }
        fn connect_over(
            &self,
            _: Box<dyn RaftStream>,
            _: &str,
        ) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>> {
            Box::pin(async { Err(refuse("no TLS in this test")) })
        }
        fn required(&self) -> bool {
            true
        }
        fn outgoing(&self) -> bool {
            true
        }
    }

    #[test]
    fn handshakes_of_unknown_peers_do_not_run_on_raft_runtime() {
        let single = || {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(1).enable_all().build().unwrap()
        };
        let raft = single();
        let general = single();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let at = listener.local_addr().unwrap();
        let (noted, notes) = std::sync::mpsc::channel();
        let transport = ServerTransport::new(
            Some(Arc::new(ThreadRecordingTls(noted))),
            Duration::from_secs(30),
        );
        let limit = Duration::from_secs(30);
        let conns = MaxConns::new(10, Arc::new(weft_proto::clock::SystemClock::default()));
        let acceptor = {
            let _here = general.enter();
            let servers: IsServer = Box::new(|ip| is_at("127.0.0.9:8300", ip));
            transport.acceptor(
                listener,
                limit,
                conns,
                v1::AgentWelcome::default(),
                servers,
                admission(),
            )
        };
        let (rpc, _rpc) = mpsc::channel(1);
        raft.spawn(acceptor.run(|_| {}, rpc, |_, _, _, _| {}, |_| {}, std::future::pending()));
        let thread_of = |runtime: &tokio::runtime::Runtime| {
            let asking = runtime.spawn(async { std::thread::current().id() });
            runtime.block_on(asking).unwrap()
        };
        for (from, home) in [("127.0.0.9", &raft), ("127.0.0.10", &general)] {
            general.block_on(async {
                let socket = tokio::net::TcpSocket::new_v4().unwrap();
                socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
                let mut stream = socket.connect(at).await.unwrap();
                stream.write_all(&[TLS_HANDSHAKE]).await.unwrap();
                // Reads until the server closes the connection.
                let _ = stream.read_u8().await;
            });
            assert_eq!(notes.recv().unwrap(), thread_of(home), "{from}");
        }
    }

    #[tokio::test]
    async fn tcp_keepalive_is_enabled_on_both_ends() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (dialed, accepted) = tokio::join!(connect(&address), listener.accept());
        let mut dialed = dialed.unwrap();
        let (accepted, _) = accepted.unwrap();
        dialed.write_all(&[RPC]).await.unwrap();
        let same = accepted.as_fd().try_clone_to_owned().unwrap();
        identify_protocol(
            None,
            accepted,
            SocketMove::default(),
            &v1::AgentWelcome::default(),
            &admission(),
        )
        .await
        .unwrap();
        for socket in [dialed.as_fd(), same.as_fd()] {
            assert!(SockRef::from(&socket).keepalive().unwrap());
            assert_eq!(
                SockRef::from(&socket).tcp_keepalive_time().unwrap(),
                KEEPALIVE_IDLE
            );
        }
    }

    fn admission() -> AgentAdmission {
        let published = Arc::new(crate::PublishedState::new(Arc::default()));
        let clock = Arc::new(weft_proto::clock::SystemClock::new());
        let tokens = crate::token_permissions::TokenPermissionReader::new(
            None,
            "dc1".into(),
            published.clone(),
            clock,
        );
        AgentAdmission::new(
            published,
            Arc::new(tokens),
            Arc::new(weft_proto::clock::SystemClock::new()),
        )
    }
}
