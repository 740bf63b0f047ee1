//! Protobuf messages between agent and proxy process.
//!
//! Owns: the messages; [`super::frames`] sends them. The two processes may have different versions of weft, so fields are only ever
//! added, and a request of an unknown kind is answered with [`ControlMessageKind::Unknown`]. The messages are defined
//! here and not in `proto/` because no other part of weft may use them.
//! Never: interprets a message; [`super::convert`] does.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use weft_proto::v1::{ConfigEntry, RequestTap};

use super::message_egress::{EgressMessage, OutsideCallMessage};
use super::message_gateway::{
    ExternalServiceMessage, GatewayPortMessage, GuardedRouteMessage, RouteResponseMessage,
};
use super::message_passthrough::PassthroughMessage;
pub(crate) use super::route_message::{MirrorMessage, RouteFaultMessage};

/// A request from the agent. Each has one response, in order.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ControlRequest {
    #[prost(oneof = "ControlRequestKind", tags = "1, 2, 3, 4, 5")]
    pub(crate) asked: Option<ControlRequestKind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
#[expect(clippy::large_enum_variant, reason = "there is one request at a time")]
pub(crate) enum ControlRequestKind {
    /// Always the first request.
    #[prost(message, tag = "1")]
    Hello(ControlHello),
    #[prost(message, tag = "2")]
    Apply(ApplyRequest),
    #[prost(message, tag = "3")]
    Count(MetricsRequest),
    #[prost(message, tag = "4")]
    Drain(DrainRequest),
    #[prost(message, tag = "5")]
    Replace(ReplaceRequest),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ControlHello {
    /// `error` to `trace`; empty: unchanged.
    #[prost(string, tag = "1")]
    pub(crate) log_level: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MetricsRequest {}

/// Applies a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ApplyRequest {
    #[prost(message, optional, tag = "1")]
    pub(crate) snapshot: Option<SnapshotMessage>,
    /// Data of the agent, stored for the next one.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) memo: Bytes,
    /// Expiry of the last certificate in Unix time. After it the process may end if no agent is connected.
    #[prost(int64, tag = "3")]
    pub(crate) good_until: i64,
}

/// Stops listening. The process ends with its last open connection, or after this time.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DrainRequest {
    #[prost(uint64, tag = "1")]
    pub(crate) within_millis: u64,
    /// Only for the oldest of this process and its predecessors.
    #[prost(bool, tag = "2")]
    pub(crate) oldest: bool,
}

/// Hands the sockets over to a new process with this program.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReplaceRequest {
    #[prost(string, tag = "1")]
    pub(crate) program: String,
}

/// A message to the agent.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ControlMessage {
    #[prost(oneof = "ControlMessageKind", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    pub(crate) kind: Option<ControlMessageKind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
#[expect(
    clippy::large_enum_variant,
    reason = "a message is decoded, used and dropped"
)]
pub(crate) enum ControlMessageKind {
    /// Response to `Hello`.
    #[prost(message, tag = "1")]
    Here(ProxyProcessStatus),
    #[prost(message, tag = "2")]
    Applied(ApplyResult),
    #[prost(message, tag = "3")]
    Counted(MetricsMessage),
    /// Response to `Drain` and `Replace`.
    #[prost(message, tag = "4")]
    Done(CommandResult),
    /// Unsolicited: a line of the process's log.
    #[prost(message, tag = "5")]
    Line(LogLineMessage),
    /// Response to an unknown request.
    #[prost(message, tag = "6")]
    Unknown(UnknownRequest),
    /// Unsolicited: final metrics, before the process ends.
    #[prost(message, tag = "7")]
    Last(MetricsMessage),
    /// Unsolicited: access log lines.
    #[prost(message, tag = "8")]
    Written(AccessLogLines),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProxyProcessStatus {
    #[prost(string, tag = "1")]
    pub(crate) version: String,
    /// Identifies the program's file, see [`build`](super::build).
    #[prost(string, tag = "2")]
    pub(crate) build: String,
    #[prost(uint32, tag = "3")]
    pub(crate) pid: u32,
    #[prost(uint64, tag = "4")]
    pub(crate) up_millis: u64,
    /// The last request that was applied; absent: none yet.
    #[prost(message, optional, tag = "5")]
    pub(crate) applied: Option<ApplyRequest>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ApplyResult {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) faults: Vec<FaultMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct FaultMessage {
    #[prost(string, tag = "1")]
    pub(crate) service: String,
    #[prost(string, tag = "2")]
    pub(crate) reason: String,
    #[prost(string, tag = "3")]
    pub(crate) detail: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CommandResult {
    /// Empty: success.
    #[prost(string, tag = "1")]
    pub(crate) error: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct UnknownRequest {}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LogLineMessage {
    #[prost(string, tag = "1")]
    pub(crate) level: String,
    #[prost(string, tag = "2")]
    pub(crate) message: String,
    #[prost(message, repeated, tag = "3")]
    pub(crate) fields: Vec<NameValue>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct NameValue {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) value: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MetricsMessage {
    #[prost(message, repeated, tag = "1")]
    pub(crate) pairs: Vec<PairMessage>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) handshakes: Vec<HandshakeFailures>,
    /// Number of earlier processes that still have open connections.
    #[prost(uint32, tag = "3")]
    pub(crate) retiring: u32,
    #[prost(message, repeated, tag = "4")]
    pub(crate) outside: Vec<OutsideCallMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PairMessage {
    #[prost(bool, tag = "1")]
    pub(crate) outbound: bool,
    #[prost(string, tag = "2")]
    pub(crate) source: String,
    #[prost(string, tag = "3")]
    pub(crate) destination: String,
    #[prost(uint64, tag = "4")]
    pub(crate) opened: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) closed: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) request_bytes: u64,
    #[prost(uint64, tag = "7")]
    pub(crate) response_bytes: u64,
    #[prost(uint64, repeated, tag = "8")]
    pub(crate) durations: Vec<u64>,
    #[prost(uint64, tag = "9")]
    pub(crate) duration_sum: u64,
    #[prost(btree_map = "string, uint64", tag = "10")]
    pub(crate) reasons: BTreeMap<String, u64>,
    /// By the first digit of the status.
    #[prost(uint64, repeated, tag = "11")]
    pub(crate) requests: Vec<u64>,
    #[prost(uint64, repeated, tag = "12")]
    pub(crate) request_durations: Vec<u64>,
    #[prost(uint64, tag = "13")]
    pub(crate) request_duration_sum: u64,
    #[prost(uint64, tag = "14")]
    pub(crate) retries: u64,
    #[prost(uint64, tag = "15")]
    pub(crate) retries_refused: u64,
    /// Registration id of the proxy; empty: sent by an older version.
    #[prost(string, tag = "16")]
    pub(crate) instance: String,
    #[prost(message, repeated, tag = "17")]
    pub(crate) paths: Vec<CalledPathMessage>,
    /// Whether there were more different paths.
    #[prost(bool, tag = "18")]
    pub(crate) paths_overflown: bool,
    #[prost(uint64, tag = "21")]
    pub(crate) mirrors_equal: u64,
    #[prost(uint64, tag = "22")]
    pub(crate) mirrors_different: u64,
    #[prost(uint64, tag = "23")]
    pub(crate) mirrors_skipped: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CalledPathMessage {
    #[prost(string, tag = "1")]
    pub(crate) method: String,
    #[prost(string, tag = "2")]
    pub(crate) prefix: String,
    #[prost(uint64, tag = "3")]
    pub(crate) requests: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct HandshakeFailures {
    #[prost(string, tag = "1")]
    pub(crate) destination: String,
    #[prost(string, tag = "2")]
    pub(crate) reason: String,
    #[prost(uint64, tag = "3")]
    pub(crate) count: u64,
}

/// Sent to a new process. The sockets follow: first the control socket, then those in `lent`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct HandOver {
    /// Configuration of the sender; absent: the sender is an agent and will send it later.
    #[prost(message, optional, tag = "1")]
    pub(crate) applied: Option<ApplyRequest>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) lent: Vec<PassedListenerMessage>,
    /// Whether a service manager also listens on the control socket.
    #[prost(bool, tag = "3")]
    pub(crate) is_managed: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PassedListenerMessage {
    #[prost(uint32, tag = "1")]
    pub(crate) shard: u32,
    #[prost(message, optional, tag = "2")]
    pub(crate) address: Option<AddressMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotMessage {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) trust: Option<TrustMessage>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) services: Vec<ServiceMessage>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) taps: Vec<RequestTap>,
    /// Trusted by terminating gateways. Listed once, because many services may trust the same large bundle.
    #[prost(string, repeated, tag = "5")]
    pub(crate) external_authorities: Vec<String>,
    #[prost(message, optional, tag = "6")]
    pub(crate) egress: Option<EgressMessage>,
    /// Peered clusters. A process that does not know them refuses their services.
    #[prost(message, repeated, tag = "7")]
    pub(crate) peers: Vec<PeerTrustMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PeerTrustMessage {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) trust: Option<TrustMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TrustMessage {
    #[prost(string, tag = "1")]
    pub(crate) domain: String,
    #[prost(string, repeated, tag = "2")]
    pub(crate) roots: Vec<String>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) cut_offs: Vec<RevocationMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RevocationMessage {
    #[prost(string, tag = "1")]
    pub(crate) spiffe: String,
    #[prost(uint64, tag = "2")]
    pub(crate) at_millis: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ServiceMessage {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(message, optional, tag = "3")]
    pub(crate) leaf: Option<LeafMessage>,
    #[prost(message, optional, tag = "4")]
    pub(crate) inbound: Option<InboundMessage>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) upstreams: Vec<UpstreamMessage>,
    #[prost(message, optional, tag = "6")]
    pub(crate) log: Option<AccessLogMessage>,
    #[prost(message, optional, tag = "7")]
    pub(crate) tracing: Option<TracingMessage>,
    /// `ip:port`; empty: transparent capture is off.
    #[prost(string, tag = "8")]
    pub(crate) captured: String,
    #[prost(message, repeated, tag = "9")]
    pub(crate) gateway_ports: Vec<GatewayPortMessage>,
    /// For mesh gateways, which have no certificate. A process that does not know it reports that one is missing.
    #[prost(message, optional, tag = "10")]
    pub(crate) passthrough: Option<PassthroughMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TracingMessage {
    #[prost(string, tag = "1")]
    pub(crate) endpoint: String,
    #[prost(uint32, tag = "2")]
    pub(crate) share: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct AccessLogMessage {
    #[prost(message, optional, tag = "1")]
    pub(crate) sink: Option<DestinationMessage>,
    /// Absent, like `text`: the default format.
    #[prost(string, optional, tag = "2")]
    pub(crate) json: Option<String>,
    #[prost(string, optional, tag = "3")]
    pub(crate) text: Option<String>,
    #[prost(uint32, tag = "4")]
    pub(crate) share: u32,
}

/// Without `file`, `endpoint` and `wanted`: standard output, or standard error if `stderr` is set.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DestinationMessage {
    #[prost(string, tag = "1")]
    pub(crate) file: String,
    #[prost(bool, tag = "2")]
    pub(crate) stderr: bool,
    /// URL of a trace collector for the spans of `service`.
    #[prost(string, tag = "3")]
    pub(crate) endpoint: String,
    #[prost(string, tag = "4")]
    pub(crate) service: String,
    /// Destination is the agent, for addresses that `service` has called.
    #[prost(bool, tag = "5")]
    pub(crate) wanted: bool,
    /// Destination is the agent, for records of requests. `wanted` is set as well: an agent that does not know this
    /// field looks for addresses in the lines, and finds none. Otherwise it would print them.
    #[prost(bool, tag = "6")]
    pub(crate) observed: bool,
    /// Destination is the agent, for names of providers whose newest keys are needed. `wanted` is set as well, as with
    /// `observed`.
    #[prost(bool, tag = "7")]
    pub(crate) token_keys: bool,
}

/// Lines of the access log.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AccessLogLines {
    #[prost(message, repeated, tag = "1")]
    pub(crate) parts: Vec<AccessLogPart>,
    #[prost(uint64, tag = "2")]
    pub(crate) lines: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) lost: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct AccessLogPart {
    #[prost(message, optional, tag = "1")]
    pub(crate) sink: Option<DestinationMessage>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) lines: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeafMessage {
    #[prost(string, tag = "1")]
    pub(crate) spiffe: String,
    #[prost(string, tag = "2")]
    pub(crate) serial: String,
    #[prost(string, tag = "3")]
    pub(crate) chain: String,
    #[prost(string, tag = "4")]
    pub(crate) key: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct AddressMessage {
    /// `ip:port`.
    #[prost(string, tag = "1")]
    pub(crate) tcp: String,
    /// Path of a Unix socket, in place of `tcp`.
    #[prost(string, tag = "2")]
    pub(crate) path: String,
    #[prost(uint32, optional, tag = "3")]
    pub(crate) mode: Option<u32>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct InboundMessage {
    #[prost(string, tag = "1")]
    pub(crate) bind: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) application: Option<AddressMessage>,
    #[prost(uint64, tag = "3")]
    pub(crate) connect_timeout_nanos: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) handshake_timeout_nanos: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) idle_timeout_nanos: u64,
    #[prost(uint32, tag = "6")]
    pub(crate) max_connections: u32,
    #[prost(message, optional, tag = "7")]
    pub(crate) intentions: Option<IntentionsMessage>,
    #[prost(message, optional, tag = "8")]
    pub(crate) http: Option<HttpMessage>,
    #[prost(message, repeated, tag = "9")]
    pub(crate) rates: Vec<RateLimitMessage>,
    /// Connections without a client certificate: 0 capture is off, 1 refused, 2 accepted.
    #[prost(uint32, tag = "10")]
    pub(crate) plaintext: u32,
    /// Named ports of the application.
    #[prost(btree_map = "string, message", tag = "11")]
    pub(crate) ports: BTreeMap<String, AddressMessage>,
    /// A process that does not know them refuses requests that need a token.
    #[prost(message, repeated, tag = "12")]
    pub(crate) jwt_providers: Vec<JwtProviderMessage>,
    /// Replaces `application` and `bind` for a service outside the mesh.
    #[prost(message, optional, tag = "13")]
    pub(crate) external: Option<ExternalServiceMessage>,
    /// Peered clusters to which the service is exported.
    #[prost(string, repeated, tag = "14")]
    pub(crate) peers: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct JwtProviderMessage {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) issuer: String,
    #[prost(string, repeated, tag = "3")]
    pub(crate) audiences: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) locations: Vec<TokenLocationMessage>,
    /// Empty: the payload is not forwarded.
    #[prost(string, tag = "5")]
    pub(crate) payload_header: String,
    #[prost(bool, tag = "6")]
    pub(crate) pads_payload: bool,
    #[prost(uint32, tag = "7")]
    pub(crate) clock_skew_seconds: u32,
    /// A JSON Web Key Set.
    #[prost(string, optional, tag = "8")]
    pub(crate) key_set: Option<String>,
    #[prost(uint64, tag = "9")]
    pub(crate) keys_as_of_millis: u64,
    #[prost(bool, tag = "10")]
    pub(crate) keys_have_failed: bool,
    #[prost(string, tag = "11")]
    pub(crate) key_source: String,
}

/// Exactly one of `header`, `query` and `cookie` is set. `prefix` and `forwards` belong to `header`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TokenLocationMessage {
    #[prost(string, optional, tag = "1")]
    pub(crate) header: Option<String>,
    #[prost(string, tag = "2")]
    pub(crate) prefix: String,
    #[prost(bool, tag = "3")]
    pub(crate) forwards: bool,
    #[prost(string, optional, tag = "4")]
    pub(crate) query: Option<String>,
    #[prost(string, optional, tag = "5")]
    pub(crate) cookie: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RateLimitMessage {
    /// `HttpMatch` in the JSON format of config entries.
    #[prost(string, tag = "1")]
    pub(crate) test_json: String,
    #[prost(uint32, tag = "2")]
    pub(crate) per_second: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) burst: u32,
}

/// Absent: connections are forwarded as TCP.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct HttpMessage {
    #[prost(uint64, tag = "1")]
    pub(crate) timeout_nanos: u64,
    /// `%2F` in paths: 0 is kept, 1 is refused, 2 is decoded.
    #[prost(uint32, tag = "2")]
    pub(crate) escaped_slashes: u32,
    #[prost(bool, tag = "3")]
    pub(crate) merge_slashes: bool,
    #[prost(bool, tag = "4")]
    pub(crate) uses_http2: bool,
    /// Header names with `_`: 0 allowed, 1 refused, 2 removed.
    #[prost(uint32, tag = "5")]
    pub(crate) underscores: u32,
    #[prost(bool, tag = "6")]
    pub(crate) hides_caller: bool,
    #[prost(bool, tag = "7")]
    pub(crate) paths_as_sent: bool,
    #[prost(uint32, tag = "21")]
    pub(crate) head_bytes_max: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct IntentionsMessage {
    #[prost(message, optional, tag = "1")]
    pub(crate) exact: Option<ConfigEntry>,
    #[prost(message, optional, tag = "2")]
    pub(crate) any: Option<ConfigEntry>,
    #[prost(bool, tag = "3")]
    pub(crate) allow_by_default: bool,
    /// Absent: not known yet, and every caller is denied.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) index: Option<u64>,
    /// Audit mode; a process that does not know it denies.
    #[prost(bool, tag = "5")]
    pub(crate) audits_all: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct UpstreamMessage {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) bind: Option<AddressMessage>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) branches: Vec<BranchMessage>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) routes: Vec<RouteMessage>,
    #[prost(uint64, tag = "5")]
    pub(crate) idle_timeout_nanos: u64,
    #[prost(uint32, tag = "6")]
    pub(crate) max_connections: u32,
    #[prost(message, optional, tag = "7")]
    pub(crate) http: Option<HttpMessage>,
    #[prost(uint32, tag = "8")]
    pub(crate) max_pending: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct BranchMessage {
    #[prost(message, repeated, tag = "1")]
    pub(crate) targets: Vec<TargetMessage>,
    #[prost(uint64, tag = "2")]
    pub(crate) connect_timeout_nanos: u64,
    #[prost(message, repeated, tag = "3")]
    pub(crate) hash: Vec<HashPolicyMessage>,
    #[prost(uint64, tag = "21")]
    pub(crate) slow_start_nanos: u64,
    /// Zero: no limit for this branch alone; likewise `max_pending`.
    #[prost(uint32, tag = "31")]
    pub(crate) max_requests: u32,
    #[prost(uint32, tag = "32")]
    pub(crate) max_pending: u32,
}

/// Exactly one of `header`, `query` and `cookie` is set; none: the client's address. `made` belongs to `cookie`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct HashPolicyMessage {
    #[prost(string, optional, tag = "1")]
    pub(crate) header: Option<String>,
    #[prost(string, optional, tag = "2")]
    pub(crate) query: Option<String>,
    #[prost(string, optional, tag = "3")]
    pub(crate) cookie: Option<String>,
    #[prost(message, optional, tag = "4")]
    pub(crate) made: Option<CookieMessage>,
    #[prost(bool, tag = "5")]
    pub(crate) is_last: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CookieMessage {
    #[prost(uint64, tag = "1")]
    pub(crate) ttl_nanos: u64,
    #[prost(string, tag = "2")]
    pub(crate) path: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RouteMessage {
    /// `HttpMatch` in the JSON format of config entries.
    #[prost(string, tag = "1")]
    pub(crate) test_json: String,
    #[prost(string, tag = "2")]
    pub(crate) prefix_rewrite: String,
    #[prost(uint64, tag = "3")]
    pub(crate) timeout_nanos: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) idle_timeout_nanos: u64,
    #[prost(uint32, tag = "5")]
    pub(crate) retries: u32,
    /// Names of conditions as in Consul's `RetryOn`.
    #[prost(string, repeated, tag = "6")]
    pub(crate) retry_on: Vec<String>,
    #[prost(uint32, repeated, tag = "7")]
    pub(crate) retry_statuses: Vec<u32>,
    #[prost(message, repeated, tag = "8")]
    pub(crate) splits: Vec<SplitMessage>,
    /// Absent: the request is forwarded.
    #[prost(message, optional, tag = "9")]
    pub(crate) response: Option<RouteResponseMessage>,
    #[prost(message, repeated, tag = "21")]
    pub(crate) split_hash: Vec<HashPolicyMessage>,
    #[prost(message, optional, tag = "22")]
    pub(crate) fault: Option<RouteFaultMessage>,
    #[prost(message, optional, tag = "23")]
    pub(crate) mirror: Option<MirrorMessage>,
    #[prost(uint64, tag = "24")]
    pub(crate) try_timeout_nanos: u64,
    /// Absent: requests need no token. Otherwise `response` is 404, so that older versions forward no request unverified.
    #[prost(message, optional, tag = "31")]
    pub(crate) guard: Option<GuardedRouteMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SplitMessage {
    #[prost(uint32, tag = "1")]
    pub(crate) weight: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) branch: u32,
    #[prost(message, optional, tag = "3")]
    pub(crate) request: Option<HeaderChangesMessage>,
    #[prost(message, optional, tag = "4")]
    pub(crate) response: Option<HeaderChangesMessage>,
    #[prost(string, tag = "21")]
    pub(crate) label: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct HeaderChangesMessage {
    #[prost(message, repeated, tag = "1")]
    pub(crate) set: Vec<NameValue>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) add: Vec<NameValue>,
    #[prost(string, repeated, tag = "3")]
    pub(crate) remove: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TargetMessage {
    #[prost(string, tag = "1")]
    pub(crate) service: String,
    #[prost(string, tag = "2")]
    pub(crate) server_name: String,
    /// SPIFFE ids that are accepted.
    #[prost(string, repeated, tag = "3")]
    pub(crate) expected: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) endpoints: Vec<EndpointMessage>,
    /// Consul's name of the policy; empty: weft's default.
    #[prost(string, tag = "5")]
    pub(crate) policy: String,
    #[prost(uint32, tag = "6")]
    pub(crate) max_failures: u32,
    #[prost(uint64, tag = "7")]
    pub(crate) base_ejection_nanos: u64,
    #[prost(uint64, tag = "8")]
    pub(crate) max_ejection_nanos: u64,
    #[prost(uint32, tag = "9")]
    pub(crate) max_ejected_percent: u32,
    #[prost(uint64, tag = "10")]
    pub(crate) outlier_interval_nanos: u64,
    /// Replaces `endpoints` if a named port is called.
    #[prost(message, optional, tag = "11")]
    pub(crate) named_port: Option<NamedPort>,
    /// Absent: sent by an older version, which always enforces `max_failures`.
    #[prost(uint32, optional, tag = "21")]
    pub(crate) enforced_percent: Option<u32>,
    #[prost(uint32, tag = "22")]
    pub(crate) max_gateway_failures: u32,
    #[prost(uint32, tag = "23")]
    pub(crate) enforced_gateway_percent: u32,
    #[prost(bool, tag = "24")]
    pub(crate) is_outside_mesh: bool,
    /// Peered cluster of the service; absent: the local one. A process that does not know it verifies endpoints by the
    /// local roots, and refuses them.
    #[prost(string, optional, tag = "25")]
    pub(crate) peer: Option<String>,
}

/// A process that does not know this message finds no endpoint in the target, and refuses the call instead of
/// connecting to the default port.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct NamedPort {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(message, repeated, tag = "2")]
    pub(crate) endpoints: Vec<EndpointMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct EndpointMessage {
    #[prost(string, tag = "1")]
    pub(crate) address: String,
    #[prost(uint32, tag = "2")]
    pub(crate) weight: u32,
    #[prost(string, optional, tag = "3")]
    pub(crate) local_proxy_id: Option<String>,
    /// Label of the instance, if the address is that of a mesh gateway.
    #[prost(string, optional, tag = "4")]
    pub(crate) instance: Option<String>,
}
