//! Forwards requests from a server to Consul, and holds them while weft takes the data over.
//!
//! A response of Consul is passed on only if a quorum confirms afterwards that the handover has not begun. So the last
//! comparison of the clusters sees every write that a client knows of, however long a request or this server was delayed.
//!
//! Owns: that rule. Consul checks the permissions of the request's token; only tokens of revoked machines are refused here.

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
use weft_proto::json::{JsonObject, decode};
use weft_proto::migration::{CLUSTER_HEADER, CONSUL, WEFT};
use weft_proto::v1::migration_command::Step;
use weft_proto::v1::{self, MigrationPhase};

use super::consul_client::ConsulClient;
use super::ownership::{ConsulData, session_for_consul};
use crate::api::HttpApi;
use crate::auth::request_token::{TOKEN, sent_token};
use crate::request::call::parse_bool;
use crate::request::error::ApiError;
use crate::request::options::ReadOptions;
use crate::request::primary_datacenter::ForwardOutcome;
use crate::request::query::{QueryString, percent_decode};
use crate::request::reply::ApiReply;
use crate::route::ApiRoute;

/// Time for Consul's response, beyond the wait of a blocking query. Consul waits 7 s for a leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);
/// Consul writes a whole snapshot before it responds.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(10);
/// Longest wait for the end of a pause: it outlasts the pause of a killed `-finish`.
const HOLD_MAX: Duration = Duration::from_millis(MIGRATION_PAUSE_MILLIS + 2_000);
/// Longest wait for the bridge to copy a new token or check.
const COPY_WAIT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Pause before a blocking query for which no connection is free.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of a response that is read here.
const INSPECTED_BYTES_MAX: usize = 4 << 20;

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
    /// Returns Consul's response if the request is for its data.
    pub(crate) async fn forward(&self, body: RelayBody) -> Result<ForwardOutcome, ApiError> {
        let Some(data) = ConsulData::of(self.route) else {
            return Ok(ForwardOutcome::BelongsHere(body));
        };
        if self.is_for_copy().await? {
            return Ok(ForwardOutcome::BelongsHere(body));
        }
        if data == ConsulData::Unavailable || self.has_option("wait-for-proxies") {
            let text = "this is not available while Consul owns the data; nothing was changed. It works again after `weft migrate bridge -finish`";
            return Err(ApiError::new(
                StatusCode::CONFLICT,
                "migration.unavailable",
                text,
            ));
        }
        self.check_not_revoked()?;
        let limits = self.api.limits();
        let bytes_max = limits
            .max_body_bytes
            .max(limits.kv_max_value_bytes)
            .max(limits.txn_max_bytes);
        let body = self.api.read_whole(body, bytes_max).await?;
        let name = percent_decode(self.route.raw_name(self.head.uri.path()).as_bytes())
            .unwrap_or_default();
        let insists = self.is_read() && self.names_cluster(CONSUL);
        if !insists
            && !data.includes(
                &String::from_utf8_lossy(&name),
                &body,
                &self.api.deps.backend.state(),
            )
        {
            return Ok(ForwardOutcome::BelongsHere(RelayBody::Whole(body)));
        }
        let mut result = self.confirmed_response(data, &body).await;
        // weft's copy answers if Consul is down, or too old for the request. A watch must not get the copy's higher index.
        let is_interrupted_watch = result.is_err() && self.query.has("index");
        if self.is_read() && data != ConsulData::Keys && !insists && !is_interrupted_watch {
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

    /// Consul may still know the token of a machine that was revoked here.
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

    /// Whether the request is meant for weft's copy of the data. Only the bridge may write to it.
    async fn is_for_copy(&self) -> Result<bool, ApiError> {
        let token = sent_token(self.query, &self.head.headers);
        let is_diagnosis = !token.is_empty()
            && secret_hash(token) == secret_hash(&self.api.deps.access.diagnostics_secret());
        // Consul does not know `dry-run`, and would write.
        if is_diagnosis || self.has_option("dry-run") {
            return Ok(true);
        }
        if !self.names_cluster(WEFT) {
            return Ok(false);
        }
        if self.is_read() {
            return Ok(true);
        }
        let origin = (self.client, self.forwarded_by.is_some());
        let caller = self
            .api
            .resolve_caller(self.route, self.query, &self.head.headers, origin)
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

    /// `None`: weft owns the data now, and the request had no effect.
    async fn confirmed_response(
        &self,
        data: ConsulData,
        body: &Bytes,
    ) -> Result<Option<Response<RelayedBody>>, ApiError> {
        let api = self.api;
        // A renewal changes nothing that is copied, and must not wait until its session has ended.
        let is_repeatable = self.is_read() || self.route.path == "/v1/session/renew/";
        if !api
            .phase_after_pause(is_repeatable)
            .await?
            .is_owned_by_consul()
        {
            return Ok(None);
        }
        let allows_stale = self.is_read() && self.query.has("stale");
        let request = self.for_consul(data, body)?;
        let response = tokio::select! {
            response = self.send(request) => response,
            () = api.until(TableTopic::Operator, |state| !state.migration_phase().is_owned_by_consul()), if is_repeatable => return Ok(None),
            () = api.stopping.cancelled(), if is_repeatable => return Err(ApiError::internal("raft.stopped", "this server is stopping")),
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
            Ok(_) if is_repeatable => Ok(None),
            Err(failure) if is_repeatable => Err(failure),
            Ok(_) => Err(outcome_unknown(
                "weft has already taken over the data from Consul",
            )),
            Err(failure) => Err(outcome_unknown(&failure.text)),
        }
    }

    fn for_consul(&self, data: ConsulData, body: &Bytes) -> Result<Request<Bytes>, ApiError> {
        let mut head = self.api.forwarded_head(
            self.head.clone(),
            self.query,
            (self.client, self.forwarded_by),
        );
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
        // Without this header, a request whose token Consul does not parse would get the default token of its server.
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
                // A blocking query may always return early. Consul takes the first of two parameters.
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
            // Programs register a check and use it at once, before the bridge has mirrored it.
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

    /// Waits until weft knows the token in a response: programs use a new one at once, also at their agent.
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
            // The token exists even if the bridge is down.
            let _ = timeout(COPY_WAIT, self.api.until(TableTopic::Acl, is_copied)).await;
        }
    }
}

impl HttpApi {
    /// Client agents never know of a migration: they forward these requests to a server anyway.
    pub(crate) fn migration_phase(&self) -> MigrationPhase {
        match self.deps.relay {
            Some(_) => MigrationPhase::None,
            None => self.deps.backend.state().migration_phase(),
        }
    }

    /// Withholds the response of a server that was so far behind that it learned of the migration while it handled the request.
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

    /// Deletes a token in Consul, with the permissions of the token `secret`. Errors: a text for the operator.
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
        // Later versions of Consul report a token that is gone.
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

    /// Waits while requests are paused, and ends a pause whose command is gone.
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
        let deadline = self.deps.clock.monotonic() + HOLD_MAX;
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
                // The next round sees the result, or tries again.
                let _ = backend
                    .write(v1::stamped::Command::Migration(v1::MigrationCommand {
                        step,
                    }))
                    .await;
            }
            let _ = timeout(RETRY_PAUSE, self.until(TableTopic::Operator, may_pass)).await;
        }
    }

    /// Waits for a condition that depends on one table.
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

/// After the finish, refuses the writes of a bridge that was suspended during it, and would bring Consul's outdated data back.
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

/// Reads the body of a response to a write, which keeps it.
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
