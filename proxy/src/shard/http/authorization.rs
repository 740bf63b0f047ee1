//! Calls external authorization services for requests and connections.
//!
//! Enforces timeouts and a concurrency limit, and denies the request unless the service explicitly allows it. The two
//! wire protocols are implemented in [`crate::filter::authorize`].

use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncWriteExt as _;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;
use weft_catalog::config_entry::authorization::{AuthorizedBody, ExtAuthz};

use super::super::{AuthenticatedCaller, ProxyShard, RefusalCause};
use super::application::{LocalPort, forward_to_port};
use super::inbound::dropped;
use super::outbound::DownstreamClient;
use super::request_copy::ResponseBuffer;
use super::request_retries::RequestOutcome;
use super::request_routing::{CalledUpstream, route};
use super::{ErrorResponse, ExchangeFailure, ParsedRequest};
use crate::config::{HttpSettings, InboundListener, MeshService, TcpOrUnixAddress};
use crate::filter::authorize::{
    AuthorizationDecision, CheckedRequest, HeaderList, RequestAuthorizer, header_from,
};
use crate::filter::headers::HeaderChanges;
use crate::http::body::{BodyParser, BodyPiece};
use crate::http::client_cert::ClientCertificate;
use crate::http::exchange::{HttpConnection, MessageTransfer};
use crate::http::grpc::GrpcStatus;
use crate::http::head::{BodyLength, KnownHeader};
use crate::http::header_names::is_same_name;
use crate::jwt::VerifiedTokens;
use crate::observe::access_log::AccessRecord;
use crate::observe::outcome::{ClientOutcome, RequestEnd, ResponseSummary};
use crate::observe::telemetry::{ServicePair, TrafficDirection};
use crate::observe::trace::{SpanKind, TraceContext};
use crate::relay::RelayStream;
use crate::shard::pools::pinned::PinnedConnections;
use crate::shard::recorder::records::{FinishedRequest, OpenSpans, RequestNotes};

/// Maximum number of in-flight authorization requests per shard. This also breaks loops between services that authorize
/// each other.
pub(in super::super) const AUTHORIZATION_CHECKS_MAX: u32 = 4_096;
/// Reason id: the authorization service denied the request.
pub(super) const DENIED: &str = "authz.denied";
/// Reason id: the authorization service did not return a decision.
const UNAVAILABLE: &str = "authz.unavailable";
/// Route and destination name used in the span of an authorization request.
const SPAN_NAME: &str = "(authorization)";
/// Maximum size of an authorization response, including the error page for a denied client.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;
/// Timeout for reading the part of the request body that is sent to the authorization service.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum encoded size, including chunk framing, of the request body that is buffered for authorization.
const ENCODED_BYTES_MAX: usize = 256 * 1024;

/// Information about the sender of a request.
pub(super) struct RequestSender<'a> {
    pub(super) address: Option<SocketAddr>,
    /// The authenticated caller, or `None` for a client outside the mesh.
    pub(super) caller: Option<&'a AuthenticatedCaller>,
    pub(super) protocol: &'a str,
    pub(super) certificate: Option<&'a ClientCertificate>,
    /// Local address on which the request was received.
    pub(super) local: Option<SocketAddr>,
    /// Headers that this proxy will override, limited to the values that are already known.
    pub(super) headers: HeaderChanges,
    /// Parent span for the authorization requests.
    pub(super) trace: Option<TraceContext>,
}

/// Checks a request with each of `authorizers`, and adds their header changes to `verified`.
pub(super) async fn authorize_request<A: RelayStream>(
    shard: &ProxyShard,
    service: &Arc<MeshService>,
    authorizers: &[RequestAuthorizer],
    request: &ParsedRequest,
    source: RequestSender<'_>,
    downstream: &mut HttpConnection<A>,
    verified: &mut VerifiedTokens,
) -> Result<(), ErrorResponse> {
    let fields = request
        .head
        .fields
        .iter()
        .filter(|field| matches!(field.known, KnownHeader::Other | KnownHeader::ContentLength));
    let headers = fields.map(|field| {
        header_from(
            &request.bytes[field.name.clone()],
            &request.bytes[field.value.clone()],
        )
    });
    let forwarded = request
        .forwarded
        .fields(&request.bytes)
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut checked = CheckedRequest {
        method: request.method(),

        host: request.authority(),
        scheme: request.scheme(),
        protocol: source.protocol,
        headers: headers
            .filter(|(name, _)| !dropped(None).contains(&name.as_str()))
            .chain(forwarded)
            .collect(),
        is_at_gateway: source.caller.is_none(),
        destination: source.local,
        time: Duration::from_millis(shard.context.clock.wall().get()),
        size: match request.head.length {
            BodyLength::None => Some(0),
            BodyLength::Bytes(bytes) => Some(bytes),
            BodyLength::Chunked | BodyLength::UntilClose => None,
        },
        ..ends(service, source.address, source.caller)
    };
    if let Some(certificate) = source.certificate {
        checked.source_identity = certificate.principal.clone();
        checked.certificate = &certificate.pem;
    }
    replace_headers(
        &mut checked.headers,
        source.headers.remove.iter(),
        &source.headers.set,
    );
    for authorizer in authorizers {
        // Send the payloads of verified tokens to the authorization service, and strip any values forged by the client.
        let tokens = verified
            .removed
            .iter()
            .filter(|name| !is_same_name(name, "authorization"));
        replace_headers(
            &mut checked.headers,
            tokens.chain(&verified.distrusted),
            &verified.set,
        );
        checked.target = verified.target(request.target()).into_owned();
        let trace = source
            .trace
            .map(|parent| parent.child(&mut *shard.context.rng.borrow_mut()));
        checked.trace = trace
            .iter()
            .flat_map(TraceContext::fields)
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        checked.body = match &authorizer.plan.with_request_body {
            Some(wanted) => {
                send_continue(downstream, request, verified).await;
                Some(peek_body(downstream, request, wanted).await?)
            }
            None => None,
        };
        match decide(shard, service, authorizer, &checked, trace).await {
            Ok(AuthorizationDecision::Allow {
                set,
                removed,
                response,
                query,
            }) => {
                replace_headers(&mut verified.set, removed.iter(), &set);
                verified.distrusted.extend(removed);
                verified.query = query.or(verified.query.take());
                verified.response.extend(response);
            }
            Ok(AuthorizationDecision::Deny {
                status,
                headers,
                body,
            }) => {
                let denied = ErrorResponse::new(
                    status,
                    DENIED,
                    "the authorization service has denied the request",
                );
                return Err(ErrorResponse {
                    headers,
                    body: Some(body.into()),
                    ..denied
                });
            }
            Err(why) => {
                return Err(ErrorResponse::new(
                    authorizer.plan.error_status(),
                    UNAVAILABLE,
                    why,
                ));
            }
        }
    }
    Ok(())
}

/// Marks client-supplied values of headers managed by `authorizers` as untrusted, so that they do not appear in the log
/// of a rejected request.
pub(super) fn distrust_claims(
    authorizers: &[RequestAuthorizer],
    request: &ParsedRequest,
    verified: &mut VerifiedTokens,
) {
    for authorizer in authorizers {
        let names = request
            .head
            .fields
            .iter()
            .map(|field| header_from(&request.bytes[field.name.clone()], b"").0);
        verified
            .distrusted
            .extend(names.filter(|name| authorizer.owns(name)));
    }
}

fn replace_headers<'a>(
    headers: &mut HeaderList,
    removed: impl Iterator<Item = &'a String>,
    set: &'a [(String, String)],
) {
    for other in removed.chain(set.iter().map(|(name, _)| name)) {
        headers.retain(|(name, _)| !is_same_name(name, other));
    }
    headers.extend(
        set.iter()
            .map(|(name, value)| (name.to_ascii_lowercase(), value.clone())),
    );
}

/// Checks a TCP connection with the authorization services of `inbound`.
pub(in super::super) async fn authorize_connection(
    shard: &ProxyShard,
    service: &Arc<MeshService>,
    inbound: &InboundListener,
    caller: &AuthenticatedCaller,
) -> Result<(), RefusalCause> {
    let checked = CheckedRequest {
        destination: Some(inbound.bind),
        ..ends(service, caller.address, Some(caller))
    };
    for authorizer in &inbound.authorizers {
        match decide(shard, service, authorizer, &checked, None).await {
            Ok(AuthorizationDecision::Allow { .. }) => {}
            Ok(AuthorizationDecision::Deny { .. }) => return Err(RefusalCause::new(DENIED)),
            Err(why) => return Err(RefusalCause::with(UNAVAILABLE, &why)),
        }
    }
    Ok(())
}

fn ends<'a>(
    service: &MeshService,
    source: Option<SocketAddr>,
    caller: Option<&AuthenticatedCaller>,
) -> CheckedRequest<'a> {
    CheckedRequest {
        source,
        source_identity: caller
            .map(|caller| caller.id.to_string())
            .unwrap_or_default(),
        destination_identity: service.identity.spiffe.to_string(),
        ..CheckedRequest::default()
    }
}

async fn decide(
    shard: &ProxyShard,
    service: &Arc<MeshService>,
    authorizer: &RequestAuthorizer,
    checked: &CheckedRequest<'_>,
    trace: Option<TraceContext>,
) -> Result<AuthorizationDecision, String> {
    let deciding = async {
        let _permit = shard
            .authorization_checks
            .try_acquire()
            .ok_or("too many requests are waiting for it")?;
        let shard = shard.itself.upgrade().ok_or("the proxy is stopping")?;
        let (head, body) = authorizer.encode_request(checked)?;
        let sending = send_check(
            shard,
            service.clone(),
            authorizer.plan.clone(),
            head,
            body,
            trace,
        );
        let response = sending.await.map_err(|why| why.to_string())??;
        authorizer.decision(checked, &response)
    };
    deciding
        .await
        .map_err(|why: String| format!("the authorization service has made no decision: {why}"))
}

/// Sends an authorization request and returns the raw response. Runs in a separate task, because a local authorization
/// service may itself require authorization, which would otherwise recurse on the stack.
fn send_check(
    shard: Rc<ProxyShard>,
    service: Arc<MeshService>,
    plan: ExtAuthz,
    head: BytesMut,
    body: BytesMut,
    trace: Option<TraceContext>,
) -> JoinHandle<Result<Vec<u8>, String>> {
    spawn_local(async move {
        let target = plan.target().cloned().unwrap_or_default();
        let limit = target.time_limit();
        // Lift the head size limit. The original request already passed its listener's limit, and the authorization
        // request adds more headers.
        let http = HttpSettings {
            head_bytes_max: u32::try_from(head.len()).unwrap_or(u32::MAX),
            ..HttpSettings::default()
        };
        let request = ParsedRequest::of(head, http).map_err(|refusal| refusal.detail)?;
        let mut downstream =
            HttpConnection::with_input(ResponseBuffer::keeping(RESPONSE_BYTES_MAX), body);
        let sending = async {
            let Some(address) = target.address() else {
                return send_check_to_service(
                    &shard,
                    &service,
                    &target.service.name,
                    &request,
                    &mut downstream,
                )
                .await;
            };
            let port = LocalPort {
                address,
                uses_http2: plan.grpc.is_some(),
                timeout: limit,
            };
            let mut flow = MessageTransfer::new(BytesMut::new(), request.head.length);
            match forward_to_port(
                &shard.connector.pools,
                port,
                &request,
                true,
                &PinnedConnections::for_own_request(),
                &mut downstream,
                &mut flow,
            )
            .await
            {
                Ok(_) => Ok(flow.response),
                Err(ExchangeFailure::Refused(refused, _)) => Err(refused.detail),
                Err(_) => Err("its response is truncated or too large".to_owned()),
            }
        };
        let began = shard.context.clock.monotonic();
        let sent = timeout(limit, sending)
            .await
            .unwrap_or_else(|_| Err(format!("no response within {limit:?}")));
        if trace.is_some() {
            write_span(
                &shard,
                &service,
                &request,
                OpenSpans::new(SpanKind::Client, trace, began),
                &sent,
            );
        }
        sent?;
        Ok(downstream.io.into_bytes())
    })
}

async fn send_check_to_service(
    shard: &ProxyShard,
    service: &Arc<MeshService>,
    name: &str,
    request: &ParsedRequest,
    downstream: &mut HttpConnection<ResponseBuffer>,
) -> Result<ResponseSummary, String> {
    let unbound = TcpOrUnixAddress::Tcp((Ipv4Addr::UNSPECIFIED, 0).into());
    let outbound = service
        .outbounds
        .iter()
        .find(|one| one.bind == unbound && one.destination.eq_ignore_ascii_case(name));
    let outbound = outbound.ok_or_else(|| format!("the instances of {name} are not known"))?;
    let http = outbound.http.ok_or_else(|| {
        format!("{name} needs the Protocol http, http2 or grpc in its service-defaults")
    })?;
    let client = DownstreamClient::local(service, outbound);
    let began = shard.context.clock.monotonic();
    let pins = PinnedConnections::for_own_request();
    let upstream = CalledUpstream {
        service,
        outbound,
        http,
    };
    let mut call = route(shard, upstream, &client, &pins, request, began);
    // The authorization request already has a span, so do not create more spans.
    call.spans = OpenSpans::default();
    let outcome = shard.try_endpoints(&call, downstream).await;

    let took = shard.context.clock.monotonic().saturating_sub(began);
    shard
        .recorder
        .metrics()
        .count_request(call.pair, call.outcome(&outcome, took), took);
    match outcome {
        // A rejection by the authorization service's proxy (for example by an intention) is not a decision of the
        // service itself.
        RequestOutcome::Forwarded(_) => match downstream.io.proxy_reason() {
            Some(reason) => Err(format!(
                "the proxy of {name} refused the authorization request ({reason})"
            )),
            None => Ok(call.notes.response.get()),
        },
        RequestOutcome::Refused(refused) => Err(refused.detail),
        _ => Err("its response is truncated or too large".to_owned()),
    }
}

fn write_span(
    shard: &ProxyShard,
    service: &MeshService,
    check_request: &ParsedRequest,
    spans: OpenSpans,
    result: &Result<ResponseSummary, String>,
) {
    let took = shard
        .context
        .clock
        .monotonic()
        .saturating_sub(spans.began());
    let (outcome, detail) = match result {
        Ok(response) => (
            check_request.outcome(RequestEnd::Responded, *response, took),
            "",
        ),
        Err(why) => (
            ClientOutcome {
                reason: Some(UNAVAILABLE),
                grpc_status: Some(GrpcStatus::UNAVAILABLE),
                http_status: 0,
            },
            why.as_str(),
        ),
    };
    let pair = ServicePair {
        direction: TrafficDirection::Outbound,
        source: service.name.clone(),
        destination: SPAN_NAME.into(),
        instance: service.id.clone(),
    };
    let record = AccessRecord {
        detail,
        ..shard.recorder.request_record(&pair, outcome, took)
    };
    let finished = FinishedRequest {
        request: check_request,
        changes: &VerifiedTokens::default(),
        spans,
        route: SPAN_NAME,
        notes: &RequestNotes::default(),
    };
    shard.recorder.write_spans(service, finished, &record);
}

/// Responds to `Expect: 100-continue` on behalf of the application, which is not called until the body has been read.
async fn send_continue<A: RelayStream>(
    downstream: &mut HttpConnection<A>,
    request: &ParsedRequest,
    verified: &mut VerifiedTokens,
) {
    if request.head.expects_continue && !verified.withheld().any(|name| name == "expect") {
        verified.removed.push("expect".to_owned());
        let sending = async {
            downstream
                .io
                .write_all(b"HTTP/1.1 100 Continue\r\n\r\n")
                .await?;
            downstream.io.flush().await
        };
        // Ignore errors here, because reading the body will fail next.
        let _ = timeout(BODY_TIMEOUT, sending).await;
    }
}

/// Returns the start of the request body and whether it was truncated. Does not consume any input.
async fn peek_body<A: RelayStream>(
    downstream: &mut HttpConnection<A>,
    request: &ParsedRequest,
    wanted: &AuthorizedBody,
) -> Result<(Vec<u8>, bool), ErrorResponse> {
    let most = wanted.max_request_bytes as usize;
    let mut parser = BodyParser::new(request.head.length);
    let mut body = Vec::new();
    let mut at = 0;
    let incomplete =
        |status| ErrorResponse::new(status, "authz.body", "the request's body did not arrive");
    let reading = async {
        while body.len() <= most && at <= ENCODED_BYTES_MAX {
            let rest = &downstream.input[at..];
            match parser.next(rest)? {
                BodyPiece::End { .. } => return Ok(false),
                BodyPiece::Data(data) => {
                    at += data.end;
                    body.extend_from_slice(&rest[data]);
                }
                BodyPiece::More(used) => {
                    at += used;
                    if !matches!(poll_fn(|cx| downstream.poll_more(cx)).await, Ok(1..)) {
                        return Err(incomplete(400));
                    }
                }
            }
        }
        Ok(true)
    };
    let is_partial = timeout(BODY_TIMEOUT, reading)
        .await
        .map_err(|_| incomplete(408))??;
    if is_partial && !wanted.allow_partial_message {
        return Err(ErrorResponse::new(
            413,
            "authz.body",
            format!("the request's body has more than {most} bytes"),
        ));
    }
    body.truncate(most);
    Ok((body, is_partial))
}
