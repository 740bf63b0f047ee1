//! The gRPC stream between a sidecar task and its agent.
//!
//! Handles connecting, TLS, authentication and reconnecting. Messages are passed through without being inspected.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Endpoint;
use weft_base::Backoff;
use weft_base::platform::async_unix::UnixStream;
use weft_proto::v1;
use weft_proto::v1::sidecars_client::SidecarsClient;

use super::bootstrap::{AgentSocket, SidecarBootstrap};

/// Reconnect backoff. It starts short because Nomad may start a task just before registering the proxy.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const PING_AFTER: Duration = Duration::from_secs(20);
const PLAN_BYTES_MAX: usize = 256 << 20;
const MESSAGES_WAITING_MAX: usize = 16;

pub(super) enum AgentEvent {
    /// A new stream was opened. The first message sent on it must include a hello.
    Connected(mpsc::Sender<v1::SidecarMessage>),
    Update(v1::SidecarUpdate),
}

trait AgentStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> AgentStream for T {}

#[derive(Clone)]
pub(super) struct AgentLink {
    socket: AgentSocket,
    tls: Option<TlsConnector>,
    token: AsciiMetadataValue,
}

impl AgentLink {
    pub(super) fn new(bootstrap: &SidecarBootstrap) -> anyhow::Result<Self> {
        let tls = bootstrap
            .agent_roots
            .as_deref()
            .map(weft_identity::tls::grpc_client_config)
            .transpose();
        Ok(Self {
            socket: bootstrap.agent.clone(),
            tls: tls
                .context("the CA of the agent")?
                .map(|config| Arc::new(config).into()),
            token: bootstrap.token.reveal().parse().context("the token")?,
        })
    }

    /// Keeps a stream open, reconnecting as needed, until the receiver of `events` is dropped.
    pub(super) async fn follow(self, events: mpsc::Sender<AgentEvent>) {
        let mut backoff = RECONNECT_BACKOFF;
        let mut logged = String::new();
        while !events.is_closed() {
            let mut had_update = false;
            let why = match self.stream(&events, &mut had_update).await {
                Ok(()) => "the agent has closed the stream".to_owned(),
                Err(error) => error.downcast_ref::<tonic::Status>().map_or_else(
                    || error.root_cause().to_string(),
                    |status| status.message().to_owned(),
                ),
            };
            if had_update {
                backoff.reset();
            }
            if had_update || why != logged {
                tracing::warn!(reason = "sidecar.agent", agent.addr = %self.socket, error = %why, "no connection to the agent; keeping the last configuration, and trying again");
                logged = why;
            }
            backoff.fail();
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    async fn stream(
        &self,
        events: &mpsc::Sender<AgentEvent>,
        had_update: &mut bool,
    ) -> anyhow::Result<()> {
        let link = self.clone();
        let connector = tower::service_fn(move |_: http::Uri| {
            let link = link.clone();
            async move {
                tokio::time::timeout(CONNECT_TIMEOUT, link.connect())
                    .await?
                    .map(TokioIo::new)
            }
        });
        // The URI is only a placeholder.
        let endpoint = Endpoint::from_static("http://weft.invalid")
            .http2_keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_AFTER);
        let channel = endpoint.connect_with_connector(connector).await?;
        let (messages, outgoing) = mpsc::channel(MESSAGES_WAITING_MAX);
        events.send(AgentEvent::Connected(messages)).await?;
        let mut request = tonic::Request::new(ReceiverStream::new(outgoing));
        request
            .metadata_mut()
            .insert("x-consul-token", self.token.clone());
        let updates = SidecarsClient::new(channel)
            .max_decoding_message_size(PLAN_BYTES_MAX)
            .follow(request)
            .await;
        let mut updates = updates
            .map_err(|status| match status.code() {
                tonic::Code::Unimplemented => tonic::Status::unimplemented(
                    "the agent is Consul's, or an older weft: upgrade it, or run Envoy",
                ),
                _ => status,
            })?
            .into_inner();
        while let Some(update) = updates.message().await? {
            *had_update = true;
            events.send(AgentEvent::Update(update)).await?;
        }
        Ok(())
    }

    async fn connect(&self) -> io::Result<Box<dyn AgentStream>> {
        let stream: Box<dyn AgentStream> = match &self.socket {
            AgentSocket::Unix(path) => Box::new(UnixStream::connect(path).await?),
            AgentSocket::Tcp(host, port) => {
                let stream = TcpStream::connect((host.as_str(), *port)).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
        };
        let Some(tls) = &self.tls else {
            return Ok(stream);
        };
        // Using an IP address as the server name disables SNI. Only the issuing CA is verified.
        let name = std::net::IpAddr::from([127, 0, 0, 1]).into();
        Ok(Box::new(tls.connect(name, stream).await?))
    }
}
