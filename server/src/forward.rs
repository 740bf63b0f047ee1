//! RPC client for other servers, with one pooled channel per address.
//!
//! Replaces the channel of an unresponsive server, and classifies transport errors as "not sent" or "unknown". A write
//! that may have been sent is never retried.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select_ok};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use weft_proto::v1;
use weft_proto::v1::server_client::ServerClient;

use crate::transport::ServerTransport;

/// Maximum number of pooled channels. A channel is evicted when the pool is full. Clusters have 3 to 7 servers.
const CHANNELS_MAX: usize = 32;
const MESSAGE_MAX_BYTES: usize = 16 << 20;
/// Interval at which a pending dial is woken, to detect that its channel has stopped polling it.
const DIAL_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A dial that has not been polled for this long is restarted. This is shorter than a server needs to restart and win
/// an election.
const DIAL_PAUSE_MAX: Duration = Duration::from_millis(50);

/// Pool of RPC clients for the other servers.
#[derive(Clone)]
pub(crate) struct Forwarder {
    transport: ServerTransport,
    channels: Arc<Mutex<BTreeMap<String, PooledChannel>>>,
    timeout: Duration,
}

struct PooledChannel {
    channel: Channel,
    made: Instant,
}

/// gRPC client of one server.
pub(crate) type ServerRpcClient = ServerClient<Channel>;

/// Error returned when an RPC to another server receives no reply.
#[derive(Clone, Debug)]
pub(crate) enum PeerCallError {
    /// The request was not sent; a retry is safe.
    NotSent(String),
    /// The request may have arrived.
    Unknown(String),
}

impl Forwarder {
    pub(crate) fn new(transport: ServerTransport, timeout: Duration) -> Self {
        Self {
            transport,
            channels: Arc::default(),
            timeout,
        }
    }

    /// Returns a client for `address`; it connects on first use.
    pub(crate) fn client(&self, address: &str) -> ServerClient<Channel> {
        let mut channels = self.channels.lock();
        if !channels.contains_key(address) {
            if channels.len() >= CHANNELS_MAX {
                channels.pop_first();
            }
            let pooled = PooledChannel {
                channel: self.channel(address),
                made: Instant::now(),
            };
            channels.insert(address.to_owned(), pooled);
        }
        ServerClient::new(channels[address].channel.clone())
            .max_decoding_message_size(MESSAGE_MAX_BYTES)
            .max_encoding_message_size(MESSAGE_MAX_BYTES)
    }

    pub(crate) fn forget_channels(&self) {
        self.channels.lock().clear();
    }

    fn channel(&self, address: &str) -> Channel {
        let transport = self.transport.clone();
        let address = address.to_owned();
        // The URI is only a placeholder: the connector dials `address` and does TLS itself.
        Endpoint::from_static("http://weft.invalid")
            .timeout(self.timeout)
            .tcp_nodelay(true)
            .initial_stream_window_size(2 << 20)
            .initial_connection_window_size(8 << 20)
            .http2_keep_alive_interval(Duration::from_secs(10))
            .keep_alive_timeout(Duration::from_secs(5))
            .connect_with_connector_lazy(tower::service_fn(move |_uri: http::Uri| {
                let transport = transport.clone();
                let address = address.clone();
                async move {
                    dial_afresh(|| transport.dial_rpc(&address))
                        .await
                        .map(TokioIo::new)
                }
            }))
    }

    /// Forwards an encoded command to the leader at `address`.
    pub(crate) async fn write(
        &self,
        address: &str,
        command: bytes::Bytes,
    ) -> Result<v1::WriteReply, PeerCallError> {
        let request = v1::WriteRequest {
            command,
            forwarded: true,
            token: String::new(),
        };
        self.client(address)
            .write(request)
            .await
            .map(tonic::Response::into_inner)
            .map_err(|status| self.classify_error(address, &status))
    }

    /// Forwards several commands in one call, and returns their replies in the same order.
    pub(crate) async fn write_all(
        &self,
        address: &str,
        commands: Vec<bytes::Bytes>,
    ) -> Result<Vec<v1::WriteReply>, PeerCallError> {
        self.client(address)
            .write_all(v1::WriteAllRequest { commands })
            .await
            .map(|response| response.into_inner().replies)
            .map_err(|status| self.classify_error(address, &status))
    }

    /// Requests the read index for a linearizable read from the leader at `address`.
    ///
    /// `silence` resolves when the leader has been silent for a while, and yields the time since its last message. The
    /// request is then hedged on a new connection, which may be relayed through another server. This is safe because
    /// the request is read-only.
    pub(crate) async fn read_index(
        &self,
        address: &str,
        request: &v1::ReadIndexRequest,
        silence: impl Future<Output = Duration>,
    ) -> Result<v1::ReadIndexReply, PeerCallError> {
        let is_late = async { self.replace_older_channel(address, silence.await) };
        let call = || self.read_index_once(address, request.clone());
        let first = call();
        let second = call();
        hedged(first, is_late, second).await
    }

    /// Evicts the pooled channel if it is at least `silence` old, so that later calls open a new connection. In-flight
    /// calls are not affected. Returns `true` if the channel was evicted.
    pub(crate) fn replace_older_channel(&self, address: &str, silence: Duration) -> bool {
        let mut channels = self.channels.lock();
        let is_older = channels
            .get(address)
            .is_some_and(|pooled| pooled.made.elapsed() >= silence);
        if is_older {
            channels.remove(address);
        }
        is_older
    }

    async fn read_index_once(
        &self,
        address: &str,
        request: v1::ReadIndexRequest,
    ) -> Result<v1::ReadIndexReply, PeerCallError> {
        self.client(address)
            .read_index(request)
            .await
            .map(tonic::Response::into_inner)
            .map_err(|status| self.classify_error(address, &status))
    }

    /// Performs an arbitrary RPC with the timeout `limit`.
    pub(crate) async fn call<T>(
        &self,
        address: &str,
        limit: Duration,
        call: impl AsyncFnOnce(ServerClient<Channel>) -> Result<tonic::Response<T>, tonic::Status>,
    ) -> Result<T, PeerCallError> {
        match tokio::time::timeout(limit, call(self.client(address))).await {
            Ok(answer) => answer
                .map(tonic::Response::into_inner)
                .map_err(|status| self.classify_error(address, &status)),
            Err(_) => Err(PeerCallError::Unknown(format!(
                "no response from {address} within {limit:?}"
            ))),
        }
    }

    fn classify_error(&self, address: &str, status: &tonic::Status) -> PeerCallError {
        let text = format!("{address}: {}", status_text(status));
        // tonic reports a failed connection attempt as `Unavailable` with the connector's error as its source. After
        // any other error the request may have reached the server.
        if status.code() == tonic::Code::Unavailable && source_is_dial(status) {
            self.channels.lock().remove(address);
            return PeerCallError::NotSent(text);
        }
        PeerCallError::Unknown(text)
    }
}

/// Returns the result of `first`. If `is_late` resolves to `true` before `first` completes, also runs `second` and
/// returns whichever succeeds first.
async fn hedged<T, E>(
    first: impl Future<Output = Result<T, E>>,
    is_late: impl Future<Output = bool>,
    second: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    tokio::pin!(first, second);
    let is_late = tokio::select! {
        biased;
        result = &mut first => return result,
        is_late = is_late => is_late,
    };
    if !is_late {
        return first.await;
    }
    let success = select_ok([Either::Left(first), Either::Right(second)]).await;
    success.map(|(value, _)| value)
}

fn status_text(status: &tonic::Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = std::error::Error::source(status);
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

fn source_is_dial(status: &tonic::Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(cause) = source {
        if cause.downcast_ref::<tonic::ConnectError>().is_some() {
            return true;
        }
        source = cause.source();
    }
    false
}

/// Dials, and starts over if the dial future was not polled for a while.
///
/// A channel polls its dial only while a call is waiting. If that call is cancelled, the next call resumes the dial,
/// possibly after the server has restarted or closed the idle connection. That call would then fail with an unknown
/// outcome.
async fn dial_afresh<T, F>(dial: impl Fn() -> F) -> std::io::Result<T>
where
    F: Future<Output = std::io::Result<T>>,
{
    {
        let mut first = std::pin::pin!(dial());
        loop {
            let polled = Instant::now();
            let result = tokio::time::timeout(DIAL_POLL_INTERVAL, &mut first).await;
            if polled.elapsed() > DIAL_PAUSE_MAX {
                break;
            }
            if let Ok(result) = result {
                return result;
            }
        }
    }
    dial().await
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn suspended_dial_is_restarted() {
        for (pause, expected_connection) in [
            (Duration::from_millis(20), 1),
            (Duration::from_millis(200), 2),
            (Duration::from_secs(14), 2),
        ] {
            let dials = std::cell::Cell::new(0);
            let mut dialing = std::pin::pin!(dial_afresh(|| async {
                dials.set(dials.get() + 1);
                tokio::task::yield_now().await;
                Ok(dials.get())
            }));
            assert!(futures::poll!(&mut dialing).is_pending());
            tokio::time::advance(pause).await;
            assert_eq!(dialing.await.unwrap(), expected_connection);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_dial_is_not_restarted_while_being_polled() {
        let dials = std::cell::Cell::new(0);
        let connection = dial_afresh(|| async {
            dials.set(dials.get() + 1);
            tokio::time::sleep(Duration::from_secs(3)).await;
            Ok(dials.get())
        });
        assert_eq!(connection.await.unwrap(), 1);
    }

    #[tokio::test]
    async fn request_is_hedged_only_when_response_is_late() {
        let unanswered = pending::<Result<u8, &str>>;
        let answered = hedged(unanswered(), ready(true), ready(Ok(2))).await;
        assert_eq!(answered, Ok(2));
        let answered = hedged(ready(Ok(1)), ready(true), ready(Ok::<_, &str>(2))).await;
        assert_eq!(answered, Ok(1));
        let answered = hedged(ready(Err("refused")), pending(), ready(Ok(2))).await;
        assert_eq!(answered, Err("refused"));
    }

    #[tokio::test]
    async fn hedged_returns_first_result_when_second_request_fails() {
        let slow = async {
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            Ok(1)
        };
        let answered = hedged(slow, ready(true), ready(Err("no route"))).await;
        assert_eq!(answered, Ok(1));
    }

    #[tokio::test]
    async fn channel_created_after_leader_went_silent_is_not_replaced() {
        let limit = Duration::from_secs(1);
        let forwarder = Forwarder::new(ServerTransport::new(None, limit), limit);
        let address = "127.0.0.1:8300";
        // The channel connects lazily, so this test never opens a connection.
        forwarder.client(address);
        assert!(!forwarder.replace_older_channel(address, Duration::from_secs(60)));
        assert!(forwarder.replace_older_channel(address, Duration::ZERO));
        assert!(
            !forwarder.replace_older_channel(address, Duration::ZERO),
            "it is gone"
        );
    }
}
