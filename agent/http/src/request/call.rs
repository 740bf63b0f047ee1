//! Defines [`ApiCall`], the parsed request that is passed to handlers, and reads request bodies with a size limit.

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
use super::options::ReadOptions;
use super::query::{QueryString, percent_decode};
use super::reply::ApiReply;
use super::requested_namespace::RequestedNamespace;
use crate::api::HttpApi;
use crate::auth::audit::AuditTrail;
use crate::auth::authorization::{RouteAuthorization, TokenEnforcement};
use crate::auth::request_token::{RequestCaller, sent_token};
use crate::route::{ApiRoute, RequiredPermission};
use crate::transport::body_timeout::PacedBody;

/// Interval at which the token is rechecked during a streaming response.
const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A parsed and routed request, with everything its handler needs.
pub(crate) struct ApiCall {
    pub(crate) api: Arc<HttpApi>,
    pub(crate) route: &'static ApiRoute,
    pub(crate) head: Parts,
    pub(crate) query: QueryString,
    pub(crate) requested_namespace: RequestedNamespace,
    pub(crate) guard: RouteAuthorization,
    /// Cached view to read from on client agents. If `None`, the backend's state is used.
    pub(crate) view: Option<Box<PinnedView>>,
    /// Warnings about the request body. `None` for `GET` requests, which have no body.
    pub(crate) body_warnings: Option<SharedBodyWarnings>,
    client: Option<IpAddr>,
    /// Node of the agent that forwarded the request, if any.
    node: Option<String>,
    /// This agent's default token. Set only if the client sent no token.
    default_token: Option<Arc<str>>,
    trail: Option<Arc<AuditTrail>>,
    /// Catalog index of the last write, or 0 if nothing was written.
    written: AtomicU64,
    /// Index of the ACL tables at which the permissions were last resolved. Set only on servers with ACLs enabled.
    acl_index: Option<AtomicU64>,
    body: Option<RelayBody>,
}

/// The request data from which an [`ApiCall`] is created.
pub(crate) struct ReceivedRequest {
    pub(crate) head: Parts,
    pub(crate) body: RelayBody,
    pub(crate) query: QueryString,
    /// Client address, or `None` for Unix sockets and in-process connections.
    pub(crate) client: Option<IpAddr>,
    /// Node name of the agent that forwarded the request, if any.
    pub(crate) forwarded_by: Option<String>,
}

impl ApiCall {
    pub(crate) fn new(
        api: Arc<HttpApi>,
        route: &'static ApiRoute,
        request: ReceivedRequest,
        caller: RequestCaller,
        trail: Option<Arc<AuditTrail>>,
    ) -> Self {
        let ReceivedRequest {
            head,
            body,
            query,
            client,
            forwarded_by,
        } = request;
        let enforcement = api
            .deps
            .access
            .is_enabled()
            .then(|| TokenEnforcement::new(Arc::clone(&api), client, caller.uses_default));
        let guard = RouteAuthorization::new(route, caller.authorizer, enforcement, trail.clone());
        Self {
            api,
            route,
            head,
            query,
            requested_namespace: RequestedNamespace::default(),
            guard,
            view: None,
            body_warnings: (route.method != Method::GET).then(Arc::default),
            client,
            node: forwarded_by,
            default_token: caller.default_token,
            trail,
            written: AtomicU64::new(0),
            acl_index: caller.acl_index.map(AtomicU64::new),
            body: Some(body),
        }
    }

    /// Returns the presumed address of the original client: the first entry of `X-Forwarded-For`, falling back to the
    /// connection's peer address. Any client can forge the header, so never use this address for authorization.
    pub(crate) fn source(&self) -> Option<IpAddr> {
        let forwarded = self.head.headers.get("x-forwarded-for");
        let first = forwarded.and_then(|list| list.to_str().ok()?.split(',').next());
        let first = first.and_then(|address| address.trim().parse().ok());
        first.or(self.client)
    }

    /// Returns the client address of the connection, or `None` for Unix sockets and in-process connections.
    pub(crate) fn client_address(&self) -> Option<IpAddr> {
        self.client
    }

    /// Returns the secret of the request's token, falling back to this agent's default token. Returns an empty string
    /// for anonymous requests.
    pub(crate) fn token(&self) -> &str {
        let default = self.default_token.as_deref();
        default.unwrap_or_else(|| self.sent_token())
    }

    /// Returns the token secret that the client sent, or an empty string if the client sent no token.
    pub(crate) fn sent_token(&self) -> &str {
        sent_token(&self.query, &self.head.headers)
    }

    /// Resolves the token again after the request has waited, and repeats the request's earlier permission checks.
    /// Fails if the token was deleted, has expired or no longer has a required permission.
    pub(crate) async fn renew_permissions(&self) -> Result<(), ApiError> {
        let is_public = matches!(self.route.permission, RequiredPermission::Public(_));
        if is_public || !self.guard.is_enforced() {
            return Ok(());
        }
        let is_default = self.default_token.is_some();
        let fresh = self.api.resolve_token(self.token(), is_default).await?;
        self.guard.renew(fresh)
    }

    /// Calls [`Self::renew_permissions`] if this server's ACL tables have changed since the request began.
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
        // Box the future, because it is large and rarely needed.
        Box::pin(self.renew_permissions()).await
    }

    /// Waits until the state satisfies `consistency`, then rechecks the permissions against that state. A lagging
    /// server may learn while catching up that the token was deleted.
    pub(crate) async fn barrier(
        &self,
        consistency: ReadConsistency,
    ) -> Result<StateFreshness, ApiError> {
        let freshness = self.api.deps.backend.barrier(consistency).await?;
        self.renew_if_outdated().await?;
        Ok(freshness)
    }

    /// Builds a streaming 200 response. The stream is aborted if the token is deleted or expires, or if its permissions
    /// change.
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

    /// Returns the state to use for checking the permissions of a write. With ACLs enabled, first waits for all writes
    /// committed before the request, because a lagging server could check the permissions against outdated names.
    pub(crate) async fn state_for_permissions(&self) -> Result<Arc<CatalogState>, ApiError> {
        if self.guard.is_enforced() {
            self.barrier(ReadConsistency::Default).await?;
        }
        Ok(self.api.deps.backend.state())
    }

    /// Records in the audit log that the request affects this service, even though the request needs no permission on
    /// the service.
    pub(crate) fn note_service(&self, qualified_name: &str) {
        if let Some(trail) = &self.trail {
            trail.note_service(qualified_name);
        }
    }

    /// Returns the node name of the agent that forwarded the request, if any.
    pub(crate) fn forwarding_node(&self) -> Option<&str> {
        self.node.as_deref()
    }

    /// Returns the node name of the agent that the client is connected to.
    pub(crate) fn agent_node(&self) -> &str {
        self.node.as_ref().unwrap_or(&self.api.deps.info.node_name)
    }

    /// Returns the percent-decoded name at the end of the path. For a service or check, returns the namespace-qualified
    /// key.
    pub(crate) fn path_name_bytes(&self) -> Result<std::borrow::Cow<'_, [u8]>, ApiError> {
        let raw = self.route.raw_name(self.head.uri.path());
        percent_decode(raw.as_bytes())
            .map(|name| self.requested_namespace.path_key(self.route, name))
            .ok_or_else(|| ApiError::bad_request("http.path", "Invalid URL escape in path"))
    }

    /// Returns the name at the end of the path as a UTF-8 string.
    pub(crate) fn path_name(&self) -> Result<String, ApiError> {
        let bytes = self.path_name_bytes()?.into_owned();
        String::from_utf8(bytes)
            .map_err(|_| ApiError::bad_request("http.path", "The name in the path is not UTF-8"))
    }

    /// Returns the name at the end of the path. If the name is empty, fails with status 400 and the message `missing`.
    pub(crate) fn required_name(&self, missing: &'static str) -> Result<String, ApiError> {
        self.required_name_or(StatusCode::BAD_REQUEST, missing)
    }

    /// Like [`Self::required_name`], but with a custom error status. Used for endpoints where Consul looks up the empty
    /// name and returns a status other than 400.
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

    /// Takes the body as a stream. The caller must enforce a size limit.
    pub(crate) fn take_body(&mut self) -> Option<PacedBody> {
        let stall = self.api.limits().stall_timeout;
        let clock = &self.api.deps.clock;
        let RelayBody::Streamed(body) = self.body.take()? else {
            return None;
        };
        Some(PacedBody::new(body, Arc::clone(clock), stall))
    }

    /// Reads the whole body. Fails if `Content-Length` or the number of bytes received exceeds `max`. `setting` is the
    /// name of the setting to mention in the error.
    pub(crate) async fn body(&mut self, max: u64, setting: &str) -> Result<Bytes, ApiError> {
        if let Some(RelayBody::Whole(whole)) = &self.body {
            return match whole.len() as u64 {
                size if size > max => Err(ApiError::too_large(size, max, setting)),
                _ => Ok(whole.clone()),
            };
        }
        let announced = content_length(&self.head.headers);
        let too_large = announced.filter(|size| *size > max);
        // Reject without draining the body. A client that expects `100 Continue` has not sent the body yet, and reading
        // would prompt the client to send it.
        if let Some(size) = too_large.filter(|_| self.head.headers.contains_key(EXPECT)) {
            return Err(ApiError::too_large(size, max, setting));
        }
        let Some(mut body) = self.take_body() else {
            return Ok(Bytes::new());
        };
        if let Some(size) = too_large {
            body.discard().await;
            return Err(ApiError::too_large(size, max, setting));
        }
        let mut first = Bytes::new();
        let mut rest = BytesMut::new();
        while let Some(data) = body.next().await {
            let data = data?;
            let size = (first.len() + rest.len() + data.len()) as u64;
            if size > max {
                body.discard().await;
                return Err(ApiError::too_large(size, max, setting));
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

    /// Writes a command through the Raft log, which records the token's accessor id. If the state machine rejects the
    /// command, returns an [`ApiError`].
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

    /// Returns the catalog index of the request's last write, or 0 if nothing was written.
    pub(crate) fn written_index(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Parses the `enable=true|false` parameter, which maintenance requests require.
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

/// Parses the strings that Go accepts as booleans.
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
