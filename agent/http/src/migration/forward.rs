//! Forwards requests from a weft server to Consul, and pauses requests while weft takes over the data.
//!
//! A response from Consul is returned to the client only after a quorum has confirmed that the handover has not
//! started. This guarantees that the final comparison of the two clusters includes every acknowledged write, no matter
//! how long a request or this server was delayed.
//!
//! Consul checks the permissions of the request's token. This module only rejects tokens of revoked machines.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, CONNECTION, CONTENT_LENGTH, HeaderValue, TRANSFER_ENCODING};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use tokio::time::{sleep, timeout};
use weft_catalog::acl::{ANONYMOUS_SECRET, AclAccess, AclResource, secret_hash};
use weft_catalog::{
    CatalogState, MIGRATION_PAUSE_MILLIS, ReadTrace, TableTopic, TopicSet, WatchTopic,
};
use weft_cluster::{ReadConsistency, RelayBody, RelayError, RelayedBody};
use weft_proto::json::{JsonObject, decode, txn};
use weft_proto::migration::{CLUSTER_HEADER, CONSUL, WEFT};
use weft_proto::v1::migration_command::Step;
use weft_proto::v1::{self, MigrationPhase};

use super::consul_client::ConsulClient;
use super::ownership::{ConsulData, session_for_consul};
use crate::api::HttpApi;
use crate::auth::request_token::{TOKEN, sent_token};
use crate::endpoints::kv;
use crate::request::call::parse_bool;
use crate::request::error::ApiError;
use crate::request::options::ReadOptions;
use crate::request::origin::RequestOrigin;
use crate::request::primary_datacenter::ForwardOutcome;
use crate::request::query::{QueryString, percent_decode};
use crate::request::reply::ApiReply;
use crate::route::ApiRoute;

/// Timeout for Consul's response, in addition to the wait time of a blocking query. Consul itself waits up to 7 s for a
/// leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);
/// Timeout for snapshot requests. Consul writes the entire snapshot before it responds.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(10);
/// Maximum time that a request waits while requests are paused. Longer than the pause that remains when `weft migrate
/// bridge -finish` is killed.
const PAUSE_WAIT_MAX: Duration = Duration::from_millis(MIGRATION_PAUSE_MILLIS + 2_000);
/// Maximum time to wait for the bridge to copy a new token or check.
const COPY_WAIT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Delay before a blocking query is sent as a plain poll because no connection is free.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of a Consul response that is buffered for inspection.
const INSPECTED_BYTES_MAX: usize = 4 << 20;

fn unavailable() -> ApiError {
    let text = "this is not available while Consul owns the data; nothing was changed. It works again after `weft migrate bridge -finish`";
    ApiError::new(StatusCode::CONFLICT, "migration.unavailable", text)
}

/// A request to a server while Consul owns the data.
pub(crate) struct MigrationRequest<'a> {
    pub(crate) api: &'a HttpApi,
    pub(crate) route: &'static ApiRoute,
    pub(crate) head: &'a Parts,
    pub(crate) query: &'a QueryString,
    pub(crate) client: Option<IpAddr>,
    /// Node of the agent that forwarded the request, if any.
    pub(crate) forwarded_by: Option<&'a str>,
}

impl MigrationRequest<'_> {
    /// Forwards the request to Consul if Consul owns the requested data. For other data, returns the body for local
    /// handling.
    pub(crate) async fn forward(&self, body: RelayBody) -> Result<ForwardOutcome, ApiError> {
        let Some(data) = ConsulData::of(self.route) else {
            return Ok(ForwardOutcome::BelongsHere(body));
        };
        if self.targets_local_copy().await? {
            return Ok(ForwardOutcome::BelongsHere(body));
        }
        if data == ConsulData::Unavailable || self.has_option("wait-for-proxies") {
            return Err(unavailable());
        }
        self.check_not_revoked()?;
        let limits = self.api.limits();
        let bytes_max = limits
            .max_body_bytes
            .max(limits.kv_max_value_bytes)
            .max(limits.txn_max_bytes);
        let body = self.api.read_whole(body, bytes_max).await?;
        if !self.is_read() && self.needs_weft(&body) {
            return Err(unavailable());
        }
        let name = percent_decode(self.route.raw_name(self.head.uri.path()).as_bytes())
            .unwrap_or_default();
        let requires_consul = self.is_read() && self.names_cluster(CONSUL);
        if !requires_consul
            && !data.includes(
                &String::from_utf8_lossy(&name),
                &body,
                &self.api.deps.backend.state(),
            )
        {
            return Ok(ForwardOutcome::BelongsHere(RelayBody::Whole(body)));
        }
        if let Some(feature) = data.ignored_feature(&body).filter(|_| !self.is_read()) {
            let text = format!(
                "Consul owns the data, and would ignore {feature}; nothing was changed. Write this again after `weft migrate bridge -finish`"
            );
            return Err(ApiError::new(
                StatusCode::CONFLICT,
                "migration.unavailable",
                text,
            ));
        }
        let mut result = self.confirmed_response(data, &body).await;
        // Fall back to weft's copy of the data if Consul is down or too old to support the request. Blocking queries do
        // not fall back, because the client must not see the copy's higher index.
        let is_interrupted_watch = result.is_err() && self.query.has("index");
        if self.is_read() && data != ConsulData::Keys && !requires_consul && !is_interrupted_watch {
            let is_usable =
                |status: StatusCode| !status.is_server_error() && status != StatusCode::BAD_REQUEST;
            result = Ok(result
                .ok()
                .flatten()
                .filter(|response| is_usable(response.status())));
        }
        let Some(mut response) = result? else {
            return Ok(ForwardOutcome::BelongsHere(RelayBody::Whole(body)));
        };
        if data == ConsulData::Acls && !self.is_read() {
            self.wait_for_token(&peek(&mut response).await?).await;
        }
        response.headers_mut().remove(CONNECTION);
        response.headers_mut().remove(TRANSFER_ENCODING);
        Ok(ForwardOutcome::Answered(ApiReply::relayed(response)))
    }

    /// Rejects the token of a machine that was revoked in weft, because Consul may still accept that token.
    fn check_not_revoked(&self) -> Result<(), ApiError> {
        let hash = secret_hash(sent_token(self.query, &self.head.headers).trim());
        match self.api.deps.backend.state().revocation_of_secret(&hash) {
            Some(_) => Err(ApiError::new(
                StatusCode::FORBIDDEN,
                "acl.token.unknown",
                "ACL not found",
            )),
            None => Ok(()),
        }
    }

    /// Returns `true` if the request involves the TTL or the history of a key, which Consul would ignore.
    fn needs_weft(&self, body: &[u8]) -> bool {
        match self.route.path {
            "/v1/kv/" => kv::needs_weft(self.query),
            "/v1/txn" => decode::parse(body)
                .and_then(|body| txn::ops(&body))
                .is_ok_and(|ops| {
                    v1::Txn { ops }
                        .key_commands()
                        .any(|command| command.uses_ttl() || command.purge)
                }),
            _ => false,
        }
    }

    fn is_read(&self) -> bool {
        self.route.method == Method::GET
    }

    fn has_option(&self, name: &str) -> bool {
        self.query
            .get(name)
            .is_some_and(|text| parse_bool(text) != Some(false))
            && self.route.parameters.contains(&name)
    }

    fn names_cluster(&self, cluster: &str) -> bool {
        self.head
            .headers
            .get(CLUSTER_HEADER)
            .is_some_and(|named| named == cluster)
    }

    /// Returns `true` if the request targets weft's copy of the data rather than Consul. Only the bridge may write to
    /// the copy.
    async fn targets_local_copy(&self) -> Result<bool, ApiError> {
        let token = sent_token(self.query, &self.head.headers);
        let is_diagnosis = !token.is_empty()
            && secret_hash(token) == secret_hash(&self.api.deps.access.diagnostics_secret());
        // Consul does not support `dry-run` and would perform the write.
        if is_diagnosis || self.has_option("dry-run") {
            return Ok(true);
        }
        if !self.names_cluster(WEFT) {
            return Ok(false);
        }
        if self.is_read() {
            return Ok(true);
        }

        let caller = self
            .api
            .resolve_caller(self.route, self.query, &self.head.headers, self.origin())
            .await?;
        if caller
            .authorizer
            .allows(AclResource::Acl, b"", AclAccess::Write)
            .allowed
        {
            return Ok(true);
        }
        let text =
            "Permission denied: writing to the copy of Consul's data needs a management token";
        Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "migration.unavailable",
            text,
        ))
    }

    /// Sends the request to Consul, then confirms that Consul still owns the data. Returns `None` if weft has taken
    /// over the data and the request had no effect.
    async fn confirmed_response(
        &self,
        data: ConsulData,
        body: &Bytes,
    ) -> Result<Option<Response<RelayedBody>>, ApiError> {
        let api = self.api;
        // Session renewals bypass the write pause. They change no copied data, and a delay could let the session
        // expire.
        let is_idempotent = self.is_read() || self.route.path == "/v1/session/renew/";
        if !api
            .phase_after_pause(is_idempotent)
            .await?
            .is_owned_by_consul()
        {
            return Ok(None);
        }
        let allows_stale = self.is_read() && self.query.has("stale");
        let request = self.for_consul(data, body)?;
        let response = tokio::select! {
            response = self.send(request) => response,
            () = api.until(TableTopic::Operator, |state| !state.migration_phase().is_owned_by_consul()), if is_idempotent => return Ok(None),
            () = api.stopping.cancelled(), if is_idempotent => return Err(ApiError::internal("raft.stopped", "this server is stopping")),
        };
        api.metrics.count_consul_request(response.is_ok());
        let response = response?;
        let confirmed = async {
            if !allows_stale {
                api.deps.backend.barrier(ReadConsistency::Default).await?;
            }
            api.phase_after_pause(true).await
        };
        match confirmed.await {
            Ok(phase) if phase.is_owned_by_consul() => Ok(Some(response)),
            Ok(_) if is_idempotent => Ok(None),
            Err(failure) if is_idempotent => Err(failure),
            Ok(_) => Err(outcome_unknown(
                "weft has already taken over the data from Consul",
            )),
            Err(failure) => Err(outcome_unknown(&failure.text)),
        }
    }

    pub(crate) fn origin(&self) -> RequestOrigin<'_> {
        RequestOrigin {
            client: self.client,
            forwarded_by: self.forwarded_by,
        }
    }

    fn for_consul(&self, data: ConsulData, body: &Bytes) -> Result<Request<Bytes>, ApiError> {
        let mut head = self
            .api
            .forwarded_head(self.head.clone(), self.query, self.origin());
        head.version = http::Version::HTTP_11;
        head.uri = head
            .uri
            .path_and_query()
            .cloned()
            .map(http::Uri::from)
            .unwrap_or_default();
        head.headers.remove(CONTENT_LENGTH);
        if !self.is_read() || data != ConsulData::Keys {
            head.headers.remove(ACCEPT_ENCODING);
        }
        // Always set the token header. If Consul finds no token in a request, it uses the default token of its server.
        let token = HeaderValue::from_str(sent_token(self.query, &head.headers).trim())
            .ok()
            .filter(|token| !token.is_empty());
        head.headers.insert(
            TOKEN,
            token.unwrap_or(HeaderValue::from_static(ANONYMOUS_SECRET)),
        );
        let body = if self.creates_session() {
            let node = self.forwarded_by.unwrap_or(&self.api.deps.info.node_name);
            session_for_consul(body, node, &self.api.deps.backend.state())?
        } else {
            body.clone()
        };
        Ok(Request::from_parts(head, body))
    }

    fn creates_session(&self) -> bool {
        self.route.path == "/v1/session/create"
    }

    async fn send(&self, mut request: Request<Bytes>) -> Result<Response<RelayedBody>, ApiError> {
        let api = self.api;
        let consul = api.consul_client();
        let options = ReadOptions::parse(self.query, &self.head.headers).ok();
        if let Some(options) = options.filter(|options| self.is_read() && options.index > 0) {
            let _slot = api.blocking_queries.enter(&api.limits(), None)?;
            let permit = consul.blocking_permit();
            let mut wait = if options.wait.is_zero() {
                api.longest_wait(options.wait)
            } else {
                options.wait
            };
            if permit.is_none() {
                // Poll instead of blocking, since a blocking query is always allowed to return early. Consul uses the
                // first `wait` parameter if there are two.
                sleep(POLL_INTERVAL.min(std::mem::take(&mut wait))).await;
                let target = format!(
                    "{}?wait=1ms&{}",
                    request.uri().path(),
                    request.uri().query().unwrap_or_default()
                );
                *request.uri_mut() = target
                    .parse()
                    .map_err(|_| ApiError::bad_request("http.path", "The URL is too long"))?;
            }
            let limit = wait.saturating_add(wait / 16 + RESPONSE_TIMEOUT);
            return consul
                .send(&request, permit, limit)
                .await
                .map_err(no_response);
        }
        let limit = if self.route.path == "/v1/snapshot" {
            SNAPSHOT_TIMEOUT
        } else {
            RESPONSE_TIMEOUT
        };
        let deadline = api.deps.clock.monotonic() + COPY_WAIT;
        loop {
            let mut response = consul
                .send(&request, None, limit)
                .await
                .map_err(no_response)?;
            if !self.creates_session()
                || response.status() != StatusCode::INTERNAL_SERVER_ERROR
                || api.deps.clock.monotonic() >= deadline
            {
                return Ok(response);
            }
            // Retry if the node or check is missing or critical. Clients often register a check and use it immediately,
            // before the bridge has mirrored the check to Consul.
            let text = String::from_utf8_lossy(&peek(&mut response).await?).into_owned();
            if !["Missing node", "Missing check", "critical state"]
                .iter()
                .any(|cause| text.contains(cause))
            {
                return Ok(response);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until the token in a Consul response has been copied to weft, because clients use a new token immediately,
    /// including against their local agent.
    async fn wait_for_token(&self, response: &[u8]) {
        let response = decode::parse(response).unwrap_or_default();
        let secret = JsonObject::root(&response)
            .and_then(|token| token.text("SecretID"))
            .unwrap_or_default();
        if !secret.is_empty() {
            let hash = secret_hash(&secret);
            let is_copied = |state: &CatalogState| {
                state
                    .read(&ReadTrace::off())
                    .acl_token_by_hash(&hash)
                    .rows
                    .is_some()
            };
            // Ignore a timeout, because Consul has created the token even if the bridge is down.
            let _ = timeout(COPY_WAIT, self.api.until(TableTopic::Acl, is_copied)).await;
        }
    }
}

impl HttpApi {
    /// Returns the current migration phase. Client agents always return `MigrationPhase::None`, because they forward
    /// the affected requests to a server anyway.
    pub(crate) fn migration_phase(&self) -> MigrationPhase {
        match self.deps.relay {
            Some(_) => MigrationPhase::None,
            None => self.deps.backend.state().migration_phase(),
        }
    }

    /// Fails if this server learned only while handling the request that Consul owns the data, which can happen on a
    /// lagging server. The local response must then be discarded.
    pub(crate) fn check_still_owner(&self, route: &ApiRoute) -> Result<(), ApiError> {
        const CAUSE: &str = "this server has just learned that Consul owns the data";
        if !self.migration_phase().is_owned_by_consul() || ConsulData::of(route).is_none() {
            Ok(())
        } else if route.method == Method::GET {
            Err(ApiError::internal("server.starting", CAUSE))
        } else {
            Err(outcome_unknown(CAUSE))
        }
    }

    /// Deletes a token in Consul, authenticating with the token `secret`. On failure, returns a message for the
    /// operator.
    pub(crate) async fn delete_consul_token(
        &self,
        accessor_id: &str,
        secret: &str,
    ) -> Result<(), String> {
        let secret = if secret.is_empty() {
            ANONYMOUS_SECRET
        } else {
            secret
        };
        let request = Request::delete(format!("/v1/acl/token/{accessor_id}"))
            .header(TOKEN, secret)
            .body(Bytes::new())
            .map_err(|why| why.to_string())?;
        let consul = self.consul_client();
        let sent = consul.send(&request, None, RESPONSE_TIMEOUT).await;
        let mut response = sent.map_err(|why| why.to_string())?;
        let status = response.status();
        let body = peek(&mut response).await.unwrap_or_default();
        let text = String::from_utf8_lossy(&body);
        // Newer Consul versions return an error if the token is already deleted. Treat that error as success.
        if status.is_success()
            || status == StatusCode::NOT_FOUND
            || text.contains("Cannot find token to delete")
        {
            return Ok(());
        }
        Err(format!("{}: {}", status.as_u16(), text.trim()))
    }

    fn consul_client(&self) -> Arc<ConsulClient> {
        let state = self.deps.backend.state();
        let servers = state
            .migration()
            .and_then(|migration| migration.consul.as_ref());
        let mut known = self.consul.lock();
        known.take_if(|client| Some(&client.servers) != servers);
        Arc::clone(known.get_or_insert_with(|| {
            ConsulClient::new(
                servers.cloned().unwrap_or_default(),
                self.config.certificate_files.clone(),
            )
        }))
    }

    /// Waits until requests are no longer paused and returns the migration phase. Ends an overdue pause, which is left
    /// behind if the command that started the pause has exited.
    async fn phase_after_pause(
        &self,
        passes_paused_writes: bool,
    ) -> Result<MigrationPhase, ApiError> {
        let may_pass = |state: &CatalogState| match state.migration_phase() {
            MigrationPhase::AllPaused => false,
            MigrationPhase::WritesPaused => passes_paused_writes,
            _ => true,
        };
        let backend = &self.deps.backend;
        let mut slot = None;
        let deadline = self.deps.clock.monotonic() + PAUSE_WAIT_MAX;
        loop {
            let state = backend.state();
            if may_pass(&state) {
                return Ok(state.migration_phase());
            }
            if self.deps.clock.monotonic() >= deadline {
                let text = "weft is taking over the data from Consul; try again";
                return Err(ApiError::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "migration.paused",
                    text,
                ));
            }
            if slot.is_none() {
                slot = Some(self.blocking_queries.enter(&self.limits(), None)?);
            }
            if state.migration().is_some_and(|migration| {
                migration.pause_ends_millis <= backend.cluster_time().get()
            }) {
                let step = Some(Step::ResumeIfOverdue(v1::Unit {}));
                // Ignore the result, because the next iteration either observes the new phase or retries.
                let _ = backend
                    .write(v1::stamped::Command::Migration(v1::MigrationCommand {
                        step,
                    }))
                    .await;
            }
            let _ = timeout(RETRY_PAUSE, self.until(TableTopic::Operator, may_pass)).await;
        }
    }

    /// Waits until `holds` returns `true`, checking again whenever `table` changes.
    pub(crate) async fn until(&self, table: TableTopic, holds: impl Fn(&CatalogState) -> bool) {
        let mut topics = TopicSet::default();
        topics.add(WatchTopic::Table(table));
        loop {
            let changed = self.deps.backend.hub().watch(&topics);
            if holds(&self.deps.backend.state()) {
                return;
            }
            changed.await;
        }
    }
}

/// Rejects writes from the bridge after the migration has finished. A bridge that was suspended during the handover
/// could otherwise overwrite current data with stale data from Consul.
pub(crate) fn refuse_late_copy(route: &ApiRoute, head: &Parts) -> Result<(), ApiError> {
    if route.method != Method::GET
        && head.headers.contains_key(CLUSTER_HEADER)
        && ConsulData::of(route).is_some()
    {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "migration.phase",
            "the migration is finished",
        ));
    }
    Ok(())
}

/// Buffers and returns the body of a response to a write. The response retains a copy of the body.
async fn peek(response: &mut Response<RelayedBody>) -> Result<Bytes, ApiError> {
    let body = std::mem::take(response.body_mut());
    let read = timeout(
        RESPONSE_TIMEOUT,
        weft_outbound::read_body(body, INSPECTED_BYTES_MAX),
    )
    .await;
    let bytes = read
        .ok()
        .and_then(Result::ok)
        .ok_or_else(|| outcome_unknown("Consul's response is incomplete"))?;
    *response.body_mut() = Full::new(bytes.clone())
        .map_err(|never| match never {})
        .boxed_unsync();
    Ok(bytes)
}

fn no_response(failure: RelayError) -> ApiError {
    match failure {
        RelayError::Unknown(why) => outcome_unknown(&format!("Consul at {why}")),
        why => ApiError::internal(
            "migration.unreachable",
            format!(
                "Consul owns this data until the migration is finished, and does not respond: {why}"
            ),
        ),
    }
}

fn outcome_unknown(why: &str) -> ApiError {
    let text = weft_cluster::WriteError::Unknown(why.to_owned()).to_string();
    ApiError::internal("migration.outcome_unknown", text)
}
