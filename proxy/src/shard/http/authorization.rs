//! Asks authorization services about requests and connections.
//!
//! Owns: the time and the number of questions, and that everything but a yes refuses the request.
//! Never: knows the two protocols; [`crate::filter::authorize`] does.

use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;
use weft_catalog::config_entry::authorization::{AuthorizedBody, ExtAuthz};

use super::super::{AuthenticatedCaller, ProxyShard, RefusalCause};
use super::application::forward_to_port;
use super::inbound::dropped;
use super::outbound::DownstreamClient;
use super::request_copy::ResponseBuffer;
use super::request_retries::RequestOutcome;
use super::request_routing::route;
use super::{ErrorResponse, ExchangeFailure, ParsedRequest};
use crate::config::{HttpSettings, InboundListener, MeshService, TcpOrUnixAddress};
use crate::filter::authorize::{
    AuthorizationDecision, CheckedRequest, RequestAuthorizer, header_from,
};
use crate::http::body::{BodyParser, BodyPiece};
use crate::http::exchange::HttpConnection;
use crate::http::head::KnownHeader;
use crate::jwt::VerifiedTokens;
use crate::relay::RelayStream;

/// Maximum number of a shard's open questions. It also ends services that ask each other in a circle.
pub(in super::super) const QUESTIONS_MAX: u32 = 4_096;
/// Reason id: the authorization service has said no.
pub(super) const DENIED: &str = "authz.denied";
/// Reason id: there is no decision.
const UNAVAILABLE: &str = "authz.unavailable";
/// Maximum size of an answer, with the page for a denied client.
const ANSWER_BYTES_MAX: usize = 256 * 1024;
/// Time for the part of a body that the service gets.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of that part as it arrives, with the lines between its chunks.
const ENCODED_BYTES_MAX: usize = 256 * 1024;

/// The sender of a request, as far as the proxy knows.
pub(super) struct RequestSender<'a> {
    pub(super) address: Option<SocketAddr>,
    /// `None`: a client outside the mesh.
    pub(super) caller: Option<&'a AuthenticatedCaller>,
    pub(super) protocol: &'a str,
}

/// Asks each of `authorizers` about a request, and adds their changes of headers to `verified`.
pub(super) async fn authorize_request<A: RelayStream>(
    shard: &ProxyShard,
    (service, authorizers): (&Arc<MeshService>, &[RequestAuthorizer]),
    (request, source): (&ParsedRequest, RequestSender<'_>),
    downstream: &mut HttpConnection<A>,
    verified: &mut VerifiedTokens,
) -> Result<(), ErrorResponse> {
    let fields = request
        .head
        .fields
        .iter()
        .filter(|field| field.known == KnownHeader::Other);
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
        target: request.target(),
        host: request.authority(),
        scheme: request.scheme(),
        protocol: source.protocol,
        headers: headers
            .filter(|(name, _)| !dropped(None).contains(&name.as_str()))
            .chain(forwarded)
            .collect(),
        ..ends(service, source.address, source.caller)
    };
    for authorizer in authorizers {
        // The service sees the payloads of verified tokens, and never those that a client has made up.
        let is = |name: &str, other: &str| {
            name.replace('_', "-")
                .eq_ignore_ascii_case(&other.replace('_', "-"))
        };
        checked.headers.retain(|(name, _)| {
            let is_removed =
                name != "authorization" && verified.removed.iter().any(|other| is(name, other));
            !is_removed && !verified.set.iter().any(|(other, _)| is(name, other))
        });
        checked.headers.extend(
            verified
                .set
                .iter()
                .map(|(name, value)| (name.to_ascii_lowercase(), value.clone())),
        );
        checked.body = match &authorizer.plan.with_request_body {
            Some(wanted) => Some(peek_body(downstream, request, wanted).await?),
            None => None,
        };
        match decide(shard, service, authorizer, &checked).await {
            Ok(AuthorizationDecision::Allow {
                set,
                removed,
                response,
            }) => {
                verified
                    .set
                    .retain(|(name, _)| !set.iter().any(|(other, _)| is(name, other)));
                verified.set.extend(set);
                verified.removed.extend(removed);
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

/// Asks the authorization services of `inbound` about a TCP connection.
pub(in super::super) async fn authorize_connection(
    shard: &ProxyShard,
    service: &Arc<MeshService>,
    inbound: &InboundListener,
    caller: &AuthenticatedCaller,
) -> Result<(), RefusalCause> {
    let checked = ends(service, caller.address, Some(caller));
    for authorizer in &inbound.authorizers {
        match decide(shard, service, authorizer, &checked).await {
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
) -> Result<AuthorizationDecision, String> {
    let deciding = async {
        let _permit = shard
            .questions
            .try_acquire()
            .ok_or("too many requests are waiting for it")?;
        let shard = shard.itself.upgrade().ok_or("the proxy is stopping")?;
        let asking = ask(
            shard,
            service.clone(),
            authorizer.plan.clone(),
            authorizer.question(checked)?,
        );
        let response = asking.await.map_err(|why| why.to_string())??;
        authorizer.decision(checked, &response)
    };
    deciding
        .await
        .map_err(|why: String| format!("the authorization service has made no decision: {why}"))
}

/// Sends a question, and returns the bytes of the response. It has a task of its own: the service may be on this node and
/// ask another one in turn, which would otherwise nest on the stack.
fn ask(
    shard: Rc<ProxyShard>,
    service: Arc<MeshService>,
    plan: ExtAuthz,
    (head, body): (BytesMut, BytesMut),
) -> JoinHandle<Result<Vec<u8>, String>> {
    spawn_local(async move {
        let target = plan.target().cloned().unwrap_or_default();
        let limit = target.time_limit();
        // The request has passed the limits of its listener, and the question adds to it.
        let http = HttpSettings {
            head_bytes_max: u32::try_from(head.len()).unwrap_or(u32::MAX),
            ..HttpSettings::default()
        };
        let request = ParsedRequest::of(head, http).map_err(|refusal| refusal.detail)?;
        let mut downstream =
            HttpConnection::with_input(ResponseBuffer::keeping(ANSWER_BYTES_MAX), body);
        let sending = async {
            let Some(address) = target.address() else {
                return ask_service(
                    &shard,
                    &service,
                    &target.service.name,
                    &request,
                    &mut downstream,
                )
                .await;
            };
            let to = (address, plan.grpc.is_some());
            match forward_to_port(&shard, to, (&request, true), &mut downstream, limit).await {
                Ok(_) => Ok(()),
                Err(ExchangeFailure::Refused(refused, _)) => Err(refused.detail),
                Err(_) => Err("its response is cut, or too large".to_owned()),
            }
        };
        timeout(limit, sending)
            .await
            .map_err(|_| format!("no answer within {limit:?}"))??;
        Ok(downstream.io.into_bytes())
    })
}

async fn ask_service(
    shard: &ProxyShard,
    service: &Arc<MeshService>,
    name: &str,
    request: &ParsedRequest,
    downstream: &mut HttpConnection<ResponseBuffer>,
) -> Result<(), String> {
    let unbound = TcpOrUnixAddress::Tcp((Ipv4Addr::UNSPECIFIED, 0).into());
    let outbound = service
        .outbounds
        .iter()
        .find(|one| one.bind == unbound && one.destination.eq_ignore_ascii_case(name));
    let outbound = outbound.ok_or_else(|| format!("the instances of {name} are not known"))?;
    let http = outbound.http.ok_or_else(|| {
        format!("{name} needs the Protocol http, http2 or grpc in its service-defaults")
    })?;
    let (client, began) = (
        DownstreamClient::local(service, outbound),
        shard.context.clock.monotonic(),
    );
    let call = route(shard, (service, outbound), http, &client, request, began);
    let outcome = shard.try_endpoints(&call, downstream).await;
    let (status, reason) = outcome.result();
    let took = shard.context.clock.monotonic().saturating_sub(began);
    shard
        .recorder
        .metrics()
        .answered(call.pair, status, reason, took, (0, 0));
    match outcome {
        // A refusal of the service's proxy, by an intention for example, is not the service's decision.
        RequestOutcome::Done(_) | RequestOutcome::Forwarded(..) => {
            match downstream.io.proxy_reason() {
                Some(reason) => Err(format!(
                    "the proxy of {name} has refused the question ({reason})"
                )),
                None => Ok(()),
            }
        }
        RequestOutcome::Refused(refused) => Err(refused.detail),
        _ => Err("its response is cut, or too large".to_owned()),
    }
}

/// The beginning of the request's body, and whether there is more. All of it stays unread.
async fn peek_body<A: RelayStream>(
    downstream: &mut HttpConnection<A>,
    request: &ParsedRequest,
    wanted: &AuthorizedBody,
) -> Result<(Vec<u8>, bool), ErrorResponse> {
    let most = wanted.max_request_bytes as usize;
    let (mut parser, mut body, mut at) = (BodyParser::new(request.head.length), Vec::new(), 0);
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
