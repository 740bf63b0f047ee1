//! The request as handlers see it.
//!
//! Owns: [`ApiCall`], the parsed request, and reading the body within a limit on the bytes received.
//! Never: contains the logic of an endpoint.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, EXPECT, HeaderMap};
use http::request::Parts;
use http::{Method, StatusCode};
use tokio::sync::mpsc;
use weft_catalog::CatalogState;
use weft_cluster::{ReadConsistency, RelayBody, StateFreshness};
use weft_proto::v1;

use super::body::SharedBodyWarnings;
use super::cached_reads::PinnedView;
use super::error::ApiError;
use super::namespace::RequestedNamespace;
use super::options::ReadOptions;
use super::query::{QueryString, percent_decode};
use super::reply::ApiReply;
use crate::api::HttpApi;
use crate::auth::audit::AuditTrail;
use crate::auth::authorization::{RouteAuthorization, TokenEnforcement};
use crate::auth::request_token::{RequestCaller, sent_token};
use crate::route::{ApiRoute, RequiredPermission};
use crate::transport::body_timeout::PacedBody;

/// Pause between two checks of the token of a response that lasts.
const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A parsed and routed request, with everything its handler needs.
pub(crate) struct ApiCall {
    pub(crate) api: Arc<HttpApi>,
    pub(crate) route: &'static ApiRoute,
    pub(crate) head: Parts,
    pub(crate) query: QueryString,
    pub(crate) requested_namespace: RequestedNamespace,
    pub(crate) guard: RouteAuthorization,
    /// Cached view to answer from, on client agents; `None`: the backend's state.
    pub(crate) view: Option<Box<PinnedView>>,
    /// `None` for `GET`, which has no body.
    pub(crate) body_warnings: Option<SharedBodyWarnings>,
    client: Option<IpAddr>,
    /// Node of the agent that forwarded the request, if any.
    node: Option<String>,
    /// This agent's default token, if the request has none.
    default_token: Option<Arc<str>>,
    trail: Option<Arc<AuditTrail>>,
    /// Catalog index of the last write; 0: nothing was written.
    written: AtomicU64,
    /// On servers with ACLs: index of the tables by which the permissions were last resolved.
    acl_index: Option<AtomicU64>,
    body: Option<RelayBody>,
}

impl ApiCall {
    /// `client` and `node`: address of the client, and node of the agent that forwarded the request.
    pub(crate) fn new(
        api: Arc<HttpApi>,
        route: &'static ApiRoute,
        request: (Parts, RelayBody),
        query: QueryString,
        (client, node): (Option<IpAddr>, Option<String>),
        (caller, trail): (RequestCaller, Option<Arc<AuditTrail>>),
    ) -> Self {
        let enforcement = api
            .deps
            .access
            .is_enabled()
            .then(|| TokenEnforcement::new(Arc::clone(&api), client, caller.uses_default));
        let guard = RouteAuthorization::new(route, caller.authorizer, enforcement, trail.clone());
        Self {
            api,
            route,
            head: request.0,
            query,
            requested_namespace: RequestedNamespace::default(),
            guard,
            view: None,
            body_warnings: (route.method != Method::GET).then(Arc::default),
            client,
            node,
            default_token: caller.default_token,
            trail,
            written: AtomicU64::new(0),
            acl_index: caller.acl_index.map(AtomicU64::new),
            body: Some(request.1),
        }
    }

    /// Address of the original client as far as it is known: the first one in `X-Forwarded-For`, else the connection's
    /// peer. Any client can forge the header, so no permission may depend on it.
    pub(crate) fn source(&self) -> Option<IpAddr> {
        let forwarded = self.head.headers.get("x-forwarded-for");
        let first = forwarded.and_then(|list| list.to_str().ok()?.split(',').next());
        let first = first.and_then(|address| address.trim().parse().ok());
        first.or(self.client)
    }

    /// Address of the connection's client; `None` for unix sockets and connections within the process.
    pub(crate) fn client_address(&self) -> Option<IpAddr> {
        self.client
    }

    /// The secret of the request's token, or that of this agent's default token; empty for anonymous requests.
    pub(crate) fn token(&self) -> &str {
        let default = self.default_token.as_deref();
        default.unwrap_or_else(|| self.sent_token())
    }

    /// The secret of the token that the client sent; empty if it sent none.
    pub(crate) fn sent_token(&self) -> &str {
        sent_token(&self.query, &self.head.headers)
    }

    /// Resolves the token again after the request has waited, and checks what the request required so far. Fails if the
    /// token was deleted, has expired or lacks a permission now.
    pub(crate) async fn renew_permissions(&self) -> Result<(), ApiError> {
        let is_public = matches!(self.route.permission, RequiredPermission::Public(_));
        if is_public || !self.guard.is_enforced() {
            return Ok(());
        }
        let is_default = self.default_token.is_some();
        let fresh = self.api.resolve_token(self.token(), is_default).await?;
        self.guard.renew(fresh)
    }

    /// As [`Self::renew_permissions`], if the ACL tables of this server have changed since the request began.
    pub(crate) async fn renew_if_outdated(&self) -> Result<(), ApiError> {
        let Some((known, current)) = self
            .acl_index
            .as_ref()
            .zip(self.api.deps.access.acl_index())
        else {
            return Ok(());
        };
        if known.swap(current, Ordering::Relaxed) == current {
            return Ok(());
        }
        // Boxed, because it is large, and rarely needed.
        Box::pin(self.renew_permissions()).await
    }

    /// Waits until the state is as fresh as `consistency` requires. The permissions are then those of that state: a server
    /// that was behind may have learned that the token is deleted.
    pub(crate) async fn barrier(
        &self,
        consistency: ReadConsistency,
    ) -> Result<StateFreshness, ApiError> {
        let freshness = self.api.deps.backend.barrier(consistency).await?;
        self.renew_if_outdated().await?;
        Ok(freshness)
    }

    /// 200 with a body that is still being produced. It ends when the token is deleted, expires or gets other rights.
    pub(crate) fn stream(
        &self,
        content_type: &'static str,
        mut source: mpsc::Receiver<std::io::Result<Bytes>>,
    ) -> ApiReply {
        if !self.guard.is_enforced() {
            return ApiReply::stream(content_type, source);
        }
        let access = self.api.deps.access.clone();
        let secret = weft_identity::Secret::new(self.token().to_owned());
        let rights = self.guard.authorizer().fingerprint();
        let changed = async move {
            loop {
                tokio::time::sleep(STREAM_CHECK_INTERVAL).await;
                if !access
                    .authorizer(secret.reveal())
                    .await
                    .is_ok_and(|now| now.fingerprint() == rights)
                {
                    return;
                }
            }
        };
        let (sender, stream) = mpsc::channel(1);
        tokio::spawn(async move {
            let forward = async {
                while let Some(piece) = source.recv().await {
                    if sender.send(piece).await.is_err() {
                        return;
                    }
                }
            };
            tokio::select! {
                () = forward => {}
                () = sender.closed() => {}
                () = changed => drop(sender.send(Err(std::io::Error::other("the permissions of the token have changed"))).await),
            }
        });
        ApiReply::stream(content_type, stream)
    }

    /// The state by whose rows permissions for a change are checked. With ACLs, it contains everything that was committed
    /// before the request: the rows of a server that is behind could have had other names.
    pub(crate) async fn state_for_permissions(&self) -> Result<Arc<CatalogState>, ApiError> {
        if self.guard.is_enforced() {
            self.barrier(ReadConsistency::Default).await?;
        }
        Ok(self.api.deps.backend.state())
    }

    /// Tells the audit log about a service that the request concerns, although it needs no permission on that service.
    pub(crate) fn note_service(&self, qualified_name: &str) {
        if let Some(trail) = &self.trail {
            trail.note_service(qualified_name);
        }
    }

    /// Node of the agent that forwarded the request, if any.
    pub(crate) fn forwarding_node(&self) -> Option<&str> {
        self.node.as_deref()
    }

    /// Node of the agent to which the client is connected.
    pub(crate) fn agent_node(&self) -> &str {
        self.node.as_ref().unwrap_or(&self.api.deps.info.node_name)
    }

    /// The percent-decoded name at the end of the path; for a service or a check, its key.
    pub(crate) fn path_name_bytes(&self) -> Result<std::borrow::Cow<'_, [u8]>, ApiError> {
        let raw = self.route.raw_name(self.head.uri.path());
        percent_decode(raw.as_bytes())
            .map(|name| self.requested_namespace.path_key(self.route, name))
            .ok_or_else(|| ApiError::bad_request("http.path", "Invalid URL escape in path"))
    }

    /// The name at the end of the path, as text.
    pub(crate) fn path_name(&self) -> Result<String, ApiError> {
        let bytes = self.path_name_bytes()?.into_owned();
        String::from_utf8(bytes)
            .map_err(|_| ApiError::bad_request("http.path", "The name in the path is not UTF-8"))
    }

    /// The name at the end of the path. Fails with 400 and the text `missing` if it is empty.
    pub(crate) fn required_name(&self, missing: &'static str) -> Result<String, ApiError> {
        self.required_name_or(StatusCode::BAD_REQUEST, missing)
    }

    /// Like [`Self::required_name`] with another status than 400, for endpoints where Consul looks up the empty name
    /// and fails.
    pub(crate) fn required_name_or(
        &self,
        status: StatusCode,
        missing: &'static str,
    ) -> Result<String, ApiError> {
        let tail = self.path_name()?;
        if tail.is_empty() {
            Err(ApiError::new(status, "http.name.missing", missing))
        } else {
            Ok(tail)
        }
    }

    /// Parses the consistency and blocking parameters.
    pub(crate) fn options(&self) -> Result<ReadOptions, ApiError> {
        ReadOptions::parse(&self.query, &self.head.headers)
    }

    /// The body as a stream. The caller limits its size.
    pub(crate) fn take_body(&mut self) -> Option<PacedBody> {
        let stall = self.api.limits().stall_timeout;
        let clock = &self.api.deps.clock;
        let RelayBody::Streamed(body) = self.body.take()? else {
            return None;
        };
        Some(PacedBody::new(body, Arc::clone(clock), stall))
    }

    /// Reads the whole body. Refuses more than `max` bytes, both in `Content-Length` and in the bytes received. `knob`
    /// is the setting that the error names.
    pub(crate) async fn body(&mut self, max: u64, knob: &str) -> Result<Bytes, ApiError> {
        if let Some(RelayBody::Whole(whole)) = &self.body {
            return match whole.len() as u64 {
                size if size > max => Err(ApiError::too_large(size, max, knob)),
                _ => Ok(whole.clone()),
            };
        }
        let announced = content_length(&self.head.headers);
        let too_large = announced.filter(|size| *size > max);
        // A client that expects `100 Continue` has not sent the body yet, and reading would request it.
        if let Some(size) = too_large.filter(|_| self.head.headers.contains_key(EXPECT)) {
            return Err(ApiError::too_large(size, max, knob));
        }
        let Some(mut body) = self.take_body() else {
            return Ok(Bytes::new());
        };
        if let Some(size) = too_large {
            body.discard().await;
            return Err(ApiError::too_large(size, max, knob));
        }
        let mut first = Bytes::new();
        let mut rest = BytesMut::new();
        while let Some(data) = body.next().await {
            let data = data?;
            let size = (first.len() + rest.len() + data.len()) as u64;
            if size > max {
                body.discard().await;
                return Err(ApiError::too_large(size, max, knob));
            }
            if first.is_empty() && rest.is_empty() {
                first = data;
            } else {
                rest.extend_from_slice(&std::mem::take(&mut first));
                rest.extend_from_slice(&data);
            }
        }
        Ok(if rest.is_empty() {
            first
        } else {
            rest.freeze()
        })
    }

    /// Writes a command through the Raft log, which records the token's accessor id. A refusal becomes an [`ApiError`].
    pub(crate) async fn write(
        &self,
        command: v1::stamped::Command,
    ) -> Result<v1::Outcome, ApiError> {
        let backend = &self.api.deps.backend;
        let accessor = self.guard.accessor();
        let checked = match &self.acl_index {
            Some(index) => {
                backend
                    .write_checked(command.clone(), accessor, index.load(Ordering::Relaxed))
                    .await?
            }
            None => None,
        };
        let outcome = match checked {
            Some(outcome) => outcome,
            None => {
                if self.acl_index.is_some() {
                    self.barrier(ReadConsistency::Default).await?;
                }
                backend.write_as(command, accessor).await?
            }
        };
        self.written.store(outcome.index, Ordering::Relaxed);
        if let Some(trail) = &self.trail {
            trail.set_index(outcome.index);
        }
        match outcome.result {
            Some(v1::outcome::Result::Refusal(refusal)) => Err(refusal.into()),
            _ => Ok(outcome),
        }
    }

    /// Catalog index of the request's last write; 0: nothing was written.
    pub(crate) fn written_index(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// The parameter `enable=true|false`, which maintenance requests require.
    pub(crate) fn enable(&self) -> Result<bool, ApiError> {
        match self.query.get("enable") {
            None => Err(ApiError::bad_request(
                "http.enable.missing",
                "Missing value for enable",
            )),
            Some(text) => parse_bool(text).ok_or_else(|| {
                ApiError::bad_request(
                    "http.enable.invalid",
                    format!("Invalid value for enable: {text:?}"),
                )
            }),
        }
    }
}

/// Parses the texts that Go accepts as a boolean.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}
