//! Runs a gRPC health check.
//!
//! Each run calls `grpc.health.v1.Health/Check` once on a new connection and does not follow redirects. See the gRPC
//! documents "Health Checking Protocol" and "gRPC over HTTP2".

use bytes::Bytes;
use futures::FutureExt as _;
use h2::RecvStream;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue, TE, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use prost::Message;
use weft_config::definition::CheckStatus;
use weft_config::definition::GrpcCheck;
use weft_outbound::OutboundStream;

use super::connector::CheckConnector;
use super::dial::host_of;

const METHOD_PATH: &str = "/grpc.health.v1.Health/Check";
/// Maximum response size. A valid response is only a few bytes long.
const RESPONSE_MAX_BYTES: usize = 65_536;

#[derive(Clone, PartialEq, Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

const SERVING: i32 = 1;

/// Requests the health status of the target's service. The caller cancels this future at the check's timeout.
pub(crate) async fn run(
    check: &GrpcCheck,
    check_connector: &CheckConnector,
) -> (CheckStatus, String) {
    match attempt(check, check_connector).await {
        Ok(SERVING) => (
            CheckStatus::Passing,
            format!("gRPC check {}: success", check.target),
        ),
        Ok(other) => {
            let word = match other {
                2 => "NOT_SERVING",
                3 => "SERVICE_UNKNOWN",
                _ => "UNKNOWN",
            };
            let text = format!(
                "gRPC check {}: the application reports {word}",
                check.target
            );
            (CheckStatus::Critical, text)
        }
        Err(error) => (
            CheckStatus::Critical,
            format!("gRPC check {}: {error}", check.target),
        ),
    }
}

async fn attempt(check: &GrpcCheck, check_connector: &CheckConnector) -> Result<i32, String> {
    let (address, service) = check.target.split_once('/').unwrap_or((&check.target, ""));
    let stream = check_connector.dial(address).await?;
    if check.use_tls {
        let host = host_of(address);
        let stream = check_connector
            .secure(stream, &check.tls, host, &["h2"])
            .await?;
        call(Box::new(stream), "https", address, service).await
    } else {
        call(Box::new(stream), "http", address, service).await
    }
}

async fn call(
    stream: Box<dyn OutboundStream>,
    scheme: &str,
    address: &str,
    service: &str,
) -> Result<i32, String> {
    let failed = |error: h2::Error| error.to_string();
    let (sender, connection) = h2::client::handshake(stream).await.map_err(failed)?;
    // The connection is polled here instead of in a spawned task, so that it is closed whenever this future ends.
    let answer = async {
        let mut sender = sender.ready().await.map_err(failed)?;
        let (response, mut body) = sender
            .send_request(request(scheme, address)?, false)
            .map_err(failed)?;
        body.send_data(message(service)?, true).map_err(failed)?;
        read(response.await.map_err(failed)?).await
    };
    let mut answer = std::pin::pin!(answer);
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        biased;
        answer = &mut answer => return answer,
        ended = &mut connection => ended,
    };
    // The connection is closed, but the complete response may have been received before that.
    match answer.now_or_never() {
        Some(Ok(status)) => Ok(status),
        _ => Err(match ended {
            Ok(()) => "the connection was closed".to_owned(),
            Err(error) => error.to_string(),
        }),
    }
}

fn request(scheme: &str, address: &str) -> Result<Request<()>, String> {
    let mut request = Request::new(());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = format!("{scheme}://{address}{METHOD_PATH}")
        .parse()
        .map_err(|_| format!("invalid address {address:?}"))?;
    let headers = request.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(TE, HeaderValue::from_static("trailers"));
    headers.insert(USER_AGENT, HeaderValue::from_static("Consul Health Check"));
    Ok(request)
}

/// Encodes a gRPC message: compression flag (0), length, message.
fn message(service: &str) -> Result<Bytes, String> {
    let message = HealthCheckRequest {
        service: service.to_owned(),
    }
    .encode_to_vec();
    let length = u32::try_from(message.len()).map_err(|_| "the service name is too long")?;
    let mut body = vec![0];
    body.extend_from_slice(&length.to_be_bytes());
    body.extend_from_slice(&message);
    Ok(Bytes::from(body))
}

async fn read(response: Response<RecvStream>) -> Result<i32, String> {
    let (head, mut body) = response.into_parts();
    if head.status != StatusCode::OK {
        return Err(format!("unexpected HTTP status {}", head.status));
    }
    // A response without a message has its gRPC status in the headers instead of the trailers.
    check_grpc_status(&head.headers)?;
    let mut bytes = Vec::new();
    while let Some(data) = body.data().await {
        let data = data.map_err(|error| error.to_string())?;
        if bytes.len() + data.len() > RESPONSE_MAX_BYTES {
            return Err(format!(
                "the response has more than {RESPONSE_MAX_BYTES} bytes"
            ));
        }
        bytes.extend_from_slice(&data);
        let flow = body.flow_control().release_capacity(data.len());
        flow.map_err(|error| error.to_string())?;
    }
    let trailers = body.trailers().await.map_err(|error| error.to_string())?;
    check_grpc_status(&trailers.unwrap_or_default())?;
    decode(&bytes)
}

fn decode(body: &[u8]) -> Result<i32, String> {
    let message = match body.split_at_checked(5) {
        Some((&[0, a, b, c, d], rest)) => {
            let length = u32::from_be_bytes([a, b, c, d]);
            rest.get(..usize::try_from(length).unwrap_or(usize::MAX))
        }
        _ => None,
    };
    let message = message.ok_or("the response is not a gRPC message")?;
    let answer = HealthCheckResponse::decode(message)
        .map_err(|error| format!("the response is not a health check response: {error}"))?;
    Ok(answer.status)
}

/// Returns an error if the headers or trailers contain a `grpc-status` other than 0.
fn check_grpc_status(headers: &HeaderMap) -> Result<(), String> {
    let Some(code) = headers.get("grpc-status") else {
        return Ok(());
    };
    if code.as_bytes() == b"0" {
        return Ok(());
    }
    let text = |value: Option<&HeaderValue>| {
        String::from_utf8_lossy(value.map_or(b"", HeaderValue::as_bytes)).into_owned()
    };
    let code = text(Some(code));
    let name = match code.as_str() {
        "2" => "Unknown",
        "4" => "DeadlineExceeded",
        "5" => "NotFound",
        "7" => "PermissionDenied",
        "12" => "Unimplemented",
        "13" => "Internal",
        "14" => "Unavailable",
        "16" => "Unauthenticated",
        other => other,
    };
    let message: String = text(headers.get("grpc-message"))
        .chars()
        .take(512)
        .collect();
    Err(format!("rpc error: code = {name} desc = {message}"))
}
