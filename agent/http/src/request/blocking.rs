//! Executes reads with consistency modes and blocking queries.
//!
//! A blocking query loops through these steps: read, compare the index, register a watch, read again, sleep, and
//! recheck the permissions. The loop ends when the index has increased, the wait time expires, a permission is revoked,
//! the server stops, or the client disconnects (which drops the future and its watch). Each endpoint supplies the
//! actual read as a closure.
//!
//! See the Consul HTTP API, "Blocking queries" and "Consistency modes".

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AGE, HeaderName, HeaderValue};
use rand::RngExt as _;
use tokio::time::Sleep;
use weft_base::saturating_millis;
use weft_catalog::{CatalogState, ReadTrace, StateReader, TopicSet, TopicWatch, WatchHub};
use weft_cluster::{ReadConsistency, StateFreshness};

use super::cached_reads::PinnedView;
use super::call::ApiCall;
use super::error::ApiError;
use super::options::ReadOptions;
use super::reply::{ApiReply, INDEX, ReplyContent, SharedBody, X_CACHE};
use crate::api::HttpApi;

pub(crate) const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
pub(crate) const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
pub(crate) const CONSISTENCY: HeaderName =
    HeaderName::from_static("x-consul-effective-consistency");
const QUERY_BACKEND: HeaderName = HeaderName::from_static("x-consul-query-backend");

/// Optional features that the reads of an endpoint support.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadFeatures {
    /// Supports `?cached`.
    pub(crate) cached: bool,
    /// True for catalog and health reads, which report the query backend in a header and honor `discovery_max_stale`.
    pub(crate) discovery: bool,
}

impl ReadFeatures {
    /// No optional features. Used for KV, session and similar reads.
    pub(crate) const PLAIN: Self = Self {
        cached: false,
        discovery: false,
    };
    /// Catalog and health reads.
    pub(crate) const DISCOVERY: Self = Self {
        cached: false,
        discovery: true,
    };
    /// Catalog and health reads that support `?cached`.
    pub(crate) const CACHED: Self = Self {
        cached: true,
        discovery: true,
    };
}

/// Context for a single evaluation of a read against one snapshot of the state.
pub(crate) struct ReadPass<'a> {
    pub(crate) reader: StateReader<'a>,
    /// The state that `reader` reads. With `?peer=`, this is the state imported from that peer.
    pub(crate) state: &'a CatalogState,
    pub(crate) trace: &'a ReadTrace,
    /// Changes on every snapshot restore. Indexes from different epochs are not comparable.
    pub(crate) restore_epoch: u64,
    /// The data that the previous evaluation read has not changed up to this catalog index. 0 if that is unknown.
    pub(crate) unchanged_until: u64,
    since: Option<u64>,
}

impl ReadPass<'_> {
    /// Returns the client's index if the query can continue to wait, or `None` if this evaluation must respond.
    pub(crate) const fn waiting_for_index(&self) -> Option<u64> {
        self.since
    }

    /// Returns `true` if a response at `index` will be sent. When this returns `false`, the caller can skip building
    /// the body.
    pub(crate) fn wants(&self, index: u64) -> bool {
        self.since.is_none_or(|since| index > since)
    }
}

/// Result of one evaluation of a read.
#[derive(Debug)]
pub(crate) struct ReadResult {
    index: u64,
    reply: Option<ApiReply>,
    /// True if unrelated rows can also change the index. A blocking query then continues to wait as long as the body is
    /// unchanged.
    coarse: bool,
}

impl ReadResult {
    /// Creates a result without a body, for data that is not newer than the client's index.
    pub(crate) fn unchanged(index: u64) -> Self {
        Self {
            index,
            reply: None,
            coarse: false,
        }
    }

    /// Creates a result with an index that changes only when the content changes.
    pub(crate) fn exact(index: u64, reply: ApiReply) -> Self {
        Self {
            index,
            reply: Some(reply),
            coarse: false,
        }
    }

    /// Creates a result with an index that unrelated rows can also change. The body must be built on every evaluation,
    /// even if [`ReadPass::wants`] returns `false`, so that successive bodies can be compared.
    pub(crate) fn coarse(index: u64, reply: ApiReply) -> Self {
        Self {
            index,
            reply: Some(reply),
            coarse: true,
        }
    }

    fn bytes(&self) -> Option<Bytes> {
        match &self.reply.as_ref()?.content {
            ReplyContent::Whole(_, bytes) => Some(bytes.clone()),
            ReplyContent::Shared(shared) => Some(SharedBody::plain(shared).clone()),
            ReplyContent::Empty => Some(Bytes::new()),
            ReplyContent::Packed(_) | ReplyContent::Stream(_) | ReplyContent::Relayed(_) => None,
        }
    }
}

/// Runs a read. Calls `read_fn` with a state that satisfies the request's consistency mode. For a blocking query, calls
/// `read_fn` again after each change.
pub(crate) async fn read(
    call: &ApiCall,
    form: ReadFeatures,
    read_fn: impl Fn(&ReadPass<'_>) -> ReadResult + Send + Sync,
) -> Result<ApiReply, ApiError> {
    run_read(call, form, &read_fn).await
}

/// Closure with which an endpoint evaluates its read.
type ReadQuery<'a> = dyn Fn(&ReadPass<'_>) -> ReadResult + Send + Sync + 'a;

/// Implements `read`. This function is not generic, so that it is compiled once instead of once per endpoint.
async fn run_read(
    call: &ApiCall,
    form: ReadFeatures,
    read_fn: &ReadQuery<'_>,
) -> Result<ApiReply, ApiError> {
    let options = call.options()?;
    let api = &call.api;
    let read_fn = |pass: &ReadPass<'_>| {
        call.guard.restart_count();
        if !call.names_only_hidden_rows() {
            return read_fn(pass);
        }
        let state = &CatalogState::default();
        read_fn(&ReadPass {
            reader: state.read(pass.trace),
            state,
            ..*pass
        })
    };
    if let Some(found) = read_by_lease(call, &options, form, &read_fn) {
        let mut reply = ReadFreshness::BY_LEASE.to_reply(found, form);
        if api.response_memory.try_reserve(&mut reply) {
            return Ok(call.mark_filtered(reply));
        }
    }
    let freshness = match &call.view {
        Some(view) => ReadFreshness::of_view(view),
        None => ReadFreshness::establish(api, &options, form).await?,
    };
    call.renew_if_outdated().await?;
    let state_source = call
        .view
        .as_deref()
        .map_or(StateSource::Backend(api), StateSource::View);
    let (found, waited) = if options.index == 0 {
        let state = state_source.state();
        let trace = ReadTrace::off();
        let found = evaluate_read(
            &state,
            state_source.peer(call),
            WaitProgress::default(),
            &trace,
            &read_fn,
        );
        (found, false)
    } else {
        let _slot = api
            .blocking_queries
            .enter(&api.limits(), call.forwarding_node())?;
        let is_current = call.view.is_none() && freshness.mode != ReadConsistency::Stale;
        let wait = BlockingWait::new(call, state_source, &options, is_current);
        (Box::pin(wait.run(&read_fn)).await?, true)
    };
    let freshness = match (waited, &call.view) {
        (false, _) => freshness,
        (true, Some(view)) => ReadFreshness::of_view(view),
        (true, None) => freshness.refresh(api).await,
    };
    let mut reply = freshness.to_reply(found, form);
    if !api.response_memory.try_reserve(&mut reply) {
        // Rebuild the body once the memory budget has room. The future is boxed because this path is rare.
        let reserved = Box::pin(api.response_memory.wait_for_room(reply)).await?;
        call.renew_permissions().await?;
        let found = evaluate_read(
            &state_source.state(),
            state_source.peer(call),
            WaitProgress::default(),
            &ReadTrace::off(),
            &read_fn,
        );
        reply = freshness.to_reply(found, form);
        reply.memory = Some(reserved);
    }
    Ok(call.mark_filtered(reply))
}

/// Serves a default-consistency read using the leader's lease, if `performance.lease_reads` is set. Returns `None` if
/// the lease cannot be used, in which case a quorum must confirm the leader first.
fn read_by_lease(
    call: &ApiCall,
    options: &ReadOptions,
    form: ReadFeatures,
    read_fn: &ReadQuery<'_>,
) -> Option<ReadResult> {
    let backend = &call.api.deps.backend;
    let config = &call.api.config;
    let may_be_old = form.discovery && !config.discovery_max_stale.is_zero();
    if options.consistency != ReadConsistency::Default
        || options.index != 0
        || options.cached.is_some()
        || call.view.is_some()
        || may_be_old
    {
        return None;
    }
    let term = backend.begin_lease_read()?;
    let found = evaluate_read(
        &backend.state(),
        call.peer(),
        WaitProgress::default(),
        &ReadTrace::off(),
        read_fn,
    );
    // Validate the lease after the read, because leadership may have changed while the state was being read.
    backend.end_lease_read(term).then_some(found)
}

/// Evaluates a read once. If `peer` is set, reads the services imported from that peer instead of the local state.
fn evaluate_read(
    state: &CatalogState,
    peer: Option<&str>,
    progress: WaitProgress,
    trace: &ReadTrace,
    read_fn: &ReadQuery<'_>,
) -> ReadResult {
    let imported = peer.map(|peer| state.imported(peer));
    let source = imported.as_deref().unwrap_or(state);
    read_fn(&ReadPass {
        reader: source.read(trace),
        state: source,
        trace,
        restore_epoch: state.restore_epoch(),
        unchanged_until: progress.unchanged_until,
        since: progress.since,
    })
}

/// The fields of [`ReadPass`] that only a blocking query sets.
#[derive(Clone, Copy, Default)]
struct WaitProgress {
    since: Option<u64>,
    unchanged_until: u64,
}

/// Source of the state for a read: the backend or a cached view.
#[derive(Clone, Copy)]
enum StateSource<'a> {
    Backend(&'a HttpApi),
    View(&'a PinnedView),
}

impl StateSource<'_> {
    fn state(&self) -> Arc<CatalogState> {
        match self {
            Self::Backend(api) => api.deps.backend.state(),
            Self::View(view) => view.state(),
        }
    }

    /// Returns the peer to select from the state. Returns `None` for a view, because a peer's view already contains
    /// only that peer's data.
    fn peer(self, call: &ApiCall) -> Option<&str> {
        match self {
            Self::Backend(_) => call.peer(),
            Self::View(_) => None,
        }
    }

    fn hub(&self) -> &WatchHub {
        match self {
            Self::Backend(api) => api.deps.backend.hub(),
            Self::View(view) => view.hub(),
        }
    }

    /// Waits until the state includes all writes committed before this call. Returns `false` if this cannot be
    /// confirmed.
    async fn catch_up(&self) -> bool {
        match self {
            Self::Backend(api) => {
                let fresh = api.deps.backend.barrier(ReadConsistency::Default).await;
                fresh.is_ok()
            }
            Self::View(view) => view.catch_up().await,
        }
    }
}

/// Consistency mode and age of the state that was read, for the response headers.
struct ReadFreshness {
    mode: ReadConsistency,
    meta: StateFreshness,
    from_cache: Option<bool>,
}

impl ReadFreshness {
    /// Freshness of a read that the leader serves under its lease.
    const BY_LEASE: Self = Self {
        mode: ReadConsistency::Default,
        meta: StateFreshness {
            known_leader: true,
            last_contact: Duration::ZERO,
        },
        from_cache: None,
    };

    fn of_view(view: &PinnedView) -> Self {
        Self {
            mode: ReadConsistency::Stale,
            meta: view.meta(),
            from_cache: Some(view.was_known),
        }
    }

    async fn establish(
        api: &HttpApi,
        options: &ReadOptions,
        form: ReadFeatures,
    ) -> Result<Self, ApiError> {
        let backend = &api.deps.backend;
        if let Some(control) = options
            .cached
            .filter(|_| form.cached && api.config.use_cache)
        {
            let meta = backend.barrier(ReadConsistency::Stale).await?;
            let too_old = control.must_revalidate
                || control.max_age.is_some_and(|age| meta.last_contact > age);
            if !too_old {
                return Ok(Self {
                    mode: ReadConsistency::Stale,
                    meta,
                    from_cache: Some(true),
                });
            }
            let meta = backend.barrier(ReadConsistency::Default).await?;
            return Ok(Self {
                mode: ReadConsistency::Default,
                meta,
                from_cache: Some(false),
            });
        }
        let discovery =
            Some(api.config.discovery_max_stale).filter(|bound| form.discovery && !bound.is_zero());
        let (mode, bound) = match options.consistency {
            ReadConsistency::Stale => (ReadConsistency::Stale, options.max_stale),
            ReadConsistency::Default if discovery.is_some() => (ReadConsistency::Stale, discovery),
            mode => (mode, None),
        };
        let meta = backend.barrier(mode).await?;
        if bound.is_some_and(|bound| meta.last_contact > bound) {
            let meta = backend.barrier(ReadConsistency::Default).await?;
            return Ok(Self {
                mode: ReadConsistency::Default,
                meta,
                from_cache: None,
            });
        }
        Ok(Self {
            mode,
            meta,
            from_cache: None,
        })
    }

    /// Refreshes the leader information after a wait.
    async fn refresh(self, api: &HttpApi) -> Self {
        match api.deps.backend.barrier(ReadConsistency::Stale).await {
            Ok(meta) => Self { meta, ..self },
            Err(_) => self,
        }
    }

    fn to_reply(&self, found: ReadResult, form: ReadFeatures) -> ApiReply {
        let mut reply = found.reply.unwrap_or_else(ApiReply::empty);
        let headers = &mut reply.headers;
        headers.reserve(8);
        // Never send index 0, because clients treat 0 as "no index" and would poll without blocking.
        headers.insert(INDEX, HeaderValue::from(found.index.max(1)));
        let known = if self.meta.known_leader {
            "true"
        } else {
            "false"
        };
        headers.insert(KNOWN_LEADER, HeaderValue::from_static(known));
        let last_contact = match saturating_millis(self.meta.last_contact) {
            // The value is always 0 on the leader, so use a static string to save an allocation.
            0 => HeaderValue::from_static("0"),
            millis => HeaderValue::from(millis),
        };
        headers.insert(LAST_CONTACT, last_contact);
        let mode = match self.mode {
            ReadConsistency::Default => "leader",
            ReadConsistency::Consistent => "consistent",
            ReadConsistency::Stale => "stale",
        };
        headers.insert(CONSISTENCY, HeaderValue::from_static(mode));
        if form.discovery {
            headers.insert(QUERY_BACKEND, HeaderValue::from_static("blocking-query"));
        }
        if let Some(hit) = self.from_cache {
            headers.insert(
                X_CACHE,
                HeaderValue::from_static(if hit { "HIT" } else { "MISS" }),
            );
            headers.insert(AGE, HeaderValue::from(self.meta.last_contact.as_secs()));
        }
        reply
    }
}

/// State of a blocking query while it waits.
struct BlockingWait<'a> {
    call: &'a ApiCall,
    source: StateSource<'a>,
    index: u64,
    deadline: Pin<Box<Sleep>>,
    epoch: Option<u64>,
    /// Response body at the start of the wait. Set only for results with a coarse index.
    first_body: Option<Bytes>,
    /// True if the state includes all writes that were committed when the wait began.
    is_current: bool,
    /// True if the client's index is higher than the response's index.
    is_ahead: bool,
    /// See [`ReadPass::unchanged_until`].
    unchanged_until: u64,
}

/// Outcome of sleeping or of waiting for the state to catch up.
enum WaitOutcome {
    Changed,
    Ended,
}

impl<'a> BlockingWait<'a> {
    fn new(
        call: &'a ApiCall,
        source: StateSource<'a>,
        options: &ReadOptions,
        is_current: bool,
    ) -> Self {
        let deadline = Box::pin(tokio::time::sleep(call.api.wait_time(options.wait)));
        Self {
            call,
            source,
            index: options.index,
            deadline,
            epoch: None,
            first_body: None,
            is_current,
            is_ahead: false,
            unchanged_until: 0,
        }
    }

    async fn run(mut self, read_fn: &ReadQuery<'_>) -> Result<ReadResult, ApiError> {
        let mut registered: Option<(TopicSet, TopicWatch)> = None;
        loop {
            let (topics, found) = self.evaluate(read_fn);
            if let Some(found) = found {
                return Ok(found);
            }
            if self.is_ahead {
                // An up-to-date index can be lower than the client's index only if the state was replaced, either by a
                // restore or because the agent joined another cluster. Respond immediately, because waiting to reach
                // the client's index would hide every change until then.
                if self.is_current {
                    return Ok(self.evaluate_at_end(read_fn));
                }
                // The local state may be lagging and the client's index may be valid, so catch up and read again.
                if let WaitOutcome::Changed = self.catch_up().await {
                    continue;
                }
            }
            match registered.take() {
                // The watch was registered before this read and covers the same topics, so no change can be missed.
                Some((known, watch)) if known == topics => {
                    let outcome = self.sleep(watch).await;
                    self.call.renew_permissions().await?;
                    if let WaitOutcome::Ended = outcome {
                        return Ok(self.evaluate_at_end(read_fn));
                    }
                }
                _ => {
                    let watch = self.source.hub().watch(&topics);
                    registered = Some((topics, watch));
                }
            }
        }
    }

    /// Evaluates the read once. Returns the topics that the read depends on, and the response if it is ready to send.
    fn evaluate(&mut self, read_fn: &ReadQuery<'_>) -> (TopicSet, Option<ReadResult>) {
        let state = self.source.state();
        // After a restore, the client's index is no longer comparable, so respond with the current state.
        if *self.epoch.get_or_insert(state.restore_epoch()) != state.restore_epoch() {
            return (TopicSet::default(), Some(self.evaluate_at_end(read_fn)));
        }
        let trace = ReadTrace::on();
        let peer = self.source.peer(self.call);
        let progress = WaitProgress {
            since: Some(self.index),
            unchanged_until: self.unchanged_until,
        };
        let found = evaluate_read(&state, peer, progress, &trace, read_fn);
        self.is_ahead = found.index.max(1) < self.index;
        (trace.into_topics(), self.is_newer(&found).then_some(found))
    }

    fn is_newer(&mut self, found: &ReadResult) -> bool {
        if !found.coarse {
            return found.index > self.index;
        }
        match &self.first_body {
            Some(before) => found.index > self.index && found.bytes().as_ref() != Some(before),
            None if found.index > self.index => true,
            None => {
                self.first_body = found.bytes();
                false
            }
        }
    }

    /// Brings the state up to date. Returns [`WaitOutcome::Ended`] if that fails or takes longer than the wait.
    async fn catch_up(&mut self) -> WaitOutcome {
        let state_source = self.source;
        self.is_current = tokio::select! {
            biased;
            current = state_source.catch_up() => current,
            () = &mut self.deadline => false,
            () = self.call.api.stopping.cancelled() => false,
        };
        if self.is_current {
            WaitOutcome::Changed
        } else {
            WaitOutcome::Ended
        }
    }

    async fn sleep(&mut self, mut watch: TopicWatch) -> WaitOutcome {
        let stopping = self.call.api.stopping.cancelled();
        let outcome = tokio::select! {
            biased;
            () = &mut watch => WaitOutcome::Changed,
            () = &mut self.deadline => WaitOutcome::Ended,
            () = stopping => WaitOutcome::Ended,
        };
        self.unchanged_until = watch.unchanged_until();
        outcome
    }

    /// Builds the final response at the end of the wait, with the full body even if nothing has changed.
    fn evaluate_at_end(&self, read_fn: &ReadQuery<'_>) -> ReadResult {
        let state = self.source.state();
        let peer = self.source.peer(self.call);
        let progress = WaitProgress {
            since: None,
            unchanged_until: self.unchanged_until,
        };
        evaluate_read(&state, peer, progress, &ReadTrace::off(), read_fn)
    }
}

impl HttpApi {
    /// Returns how long a blocking query waits: `requested`, or the default if `requested` is zero. Adds up to 1/16 of
    /// jitter so that queries that started together do not all expire together. The result is capped at the configured
    /// maximum.
    pub(crate) fn wait_time(&self, requested: Duration) -> Duration {
        let default = self.config.default_query_time;
        let max = self.config.max_query_time;
        let wait = if requested.is_zero() {
            default
        } else {
            requested
        }
        .min(max);
        let jitter = self
            .rng
            .lock()
            .random_range(0..=saturating_millis(wait) / 16);
        (wait + Duration::from_millis(jitter)).min(max)
    }
}
