//! Dispatches DNS queries. Each query is answered from the catalog, forwarded to the recursors or refused, and the
//! outcome is recorded in the metrics.

mod cache;
mod datacenters;
mod destination;
mod topic;
mod zone;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use arc_swap::ArcSwap;
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use weft_acl::{AccessControl, TokenError, TokenSlot};
use weft_catalog::acl::{AclAccess, AclResource, Authorizer};
use weft_catalog::prepared_query::TemplateRegexCache;
use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, ReadTrace};
use weft_cluster::{CatalogView, CatalogViewState, DatacenterDirectory};
use weft_proto::clock::Clock;
use weft_proto::service_name::ServiceName;

use self::topic::topic_of;
use super::alias;
use super::answer::{ANSWERS_MAX, ResponseSections};
use super::deps::DnsDeps;
use super::lookup::LookupResult;
use super::message::{self, DecodedPacket, DnsTransport, ResponseStyle};
use super::metrics::{DnsMetrics, EmptyResponseCause};
use super::name::{self, QueriedName};
use super::options::DnsOptions;
use super::permissions::DnsPermissions;
use super::recurse::{RecursionPermit, RecursorClient};
use super::shuffle::ORDERS;
use cache::{ResponseCache, ResponseInputs};
use datacenters::RemoteView;
use zone::ZoneSnapshot;

/// Overall timeout for resolving all aliases in a response, independent of the per-recursor timeout.
const ALIAS_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of queries waiting for catalog views or permissions. Excess queries receive SERVFAIL.
const WAITING_MAX: usize = 1_024;
/// Maximum number of catalog views that a query waits for in sequence, including the views for alias targets.
const WAITS_MAX: u8 = 4;
/// Timeout for resolving an ACL token that is not cached.
const TOKEN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of tokens resolved for one query: the agent's token and the prepared query's token.
const TOKENS_MAX: usize = 2;

/// Resolver shared by the UDP and TCP listeners.
pub(crate) struct DnsResolver {
    view: Arc<dyn CatalogView>,
    datacenters: Option<Arc<dyn DatacenterDirectory>>,
    access: AccessControl,
    options: ArcSwap<CompiledOptions>,
    metrics: DnsMetrics,
    recursion: RecursorClient,
    expressions: TemplateRegexCache,
    clock: Arc<dyn Clock>,
    waiting: Arc<Semaphore>,
    /// True if the view of external destinations was still unavailable after a query waited for it. Later queries then
    /// skip the wait.
    destinations_unavailable: AtomicBool,
    /// Empty state, for names that do not need the catalog.
    empty_state: Arc<CatalogState>,
    cache: Mutex<ResponseCache>,
}

/// An encoded response from the catalog, with the details needed to update the metrics.
#[derive(Clone)]
struct EncodedResponse {
    bytes: Vec<u8>,
    exists: bool,
    is_truncated: bool,
    empty_cause: Option<EmptyResponseCause>,
}

impl EncodedResponse {
    fn new(
        question: &Message,
        compiled: &CompiledOptions,
        sections: ResponseSections,
        via: DnsTransport,
    ) -> Option<Self> {
        let empty_cause = sections.empty_cause;
        let exists = sections.exists;
        let (bytes, is_truncated) = message::encode(question, sections, via, compiled.style())?;
        Some(Self {
            bytes,
            exists,
            is_truncated,
            empty_cause,
        })
    }
}

/// Result of handling a packet.
pub(crate) enum QueryOutcome {
    Reply(Vec<u8>),
    NoReply,
    /// The query must first wait for recursors, a catalog view or the permissions of a token.
    Pending(Box<PendingQuery>),
}

/// A query that waits for recursors, for a catalog view or for the permissions of a token.
pub(crate) struct PendingQuery {
    question: Box<Message>,
    compiled: Arc<CompiledOptions>,
    via: DnsTransport,
    client: IpAddr,
    started_at: Duration,
    waiting_for: WaitingFor,
}

enum WaitingFor {
    Data {
        missing: MissingData,
        progress: QueryProgress,
        _permit: OwnedSemaphorePermit,
    },
    /// Waiting for a recursor to provide the entire response.
    Answer(RecursionPermit),
    /// Waiting for recursors to resolve the alias targets in an otherwise complete response.
    Aliases(ResponseSections),
}

/// Data that the agent must fetch from a server before it can answer a query.
enum MissingData {
    View(ViewTopic),
    RemoteView(RemoteView),
    /// The permissions of a token.
    Token(QueriedToken),
}

/// An ACL token that is needed to answer a query.
#[derive(Clone, PartialEq, Eq)]
enum QueriedToken {
    /// The secret of the agent's `dns` token.
    Agent(Arc<str>),
    /// The SHA-256 hash of the secret of a prepared query's token.
    PreparedQuery([u8; 32]),
}

impl QueriedToken {
    /// Returns the token's authorizer if it is cached.
    fn known_authorizer(&self, access: &AccessControl) -> Option<Arc<dyn Authorizer>> {
        match self {
            Self::Agent(secret) => access.known_authorizer(secret),
            Self::PreparedQuery(hash) => access.known_authorizer_by_hash(*hash),
        }
    }

    async fn authorizer(&self, access: &AccessControl) -> Result<Arc<dyn Authorizer>, TokenError> {
        match self {
            Self::Agent(secret) => access.authorizer(secret).await,
            Self::PreparedQuery(hash) => access.authorizer_by_hash(*hash).await,
        }
    }
}

/// State that a pending query carries across waits.
#[derive(Default)]
struct QueryProgress {
    /// Number of catalog views that the query has waited for.
    views: u8,
    /// Tokens that were resolved for this query after a cache miss.
    tokens: Vec<(QueriedToken, Arc<dyn Authorizer>)>,
    /// Remote datacenters that did not respond in time. Prepared query failover does not wait for them again.
    unresponsive_datacenters: Vec<String>,
}

/// Transport, client address and start time of a query.
#[derive(Clone, Copy)]
struct QuerySource {
    via: DnsTransport,
    client: IpAddr,
    started_at: Duration,
    /// Random number that selects the order of the instances.
    order: usize,
}

impl QuerySource {
    fn new(via: DnsTransport, client: IpAddr, started_at: Duration, rng: &mut SmallRng) -> Self {
        Self {
            via,
            client,
            started_at,
            order: rng.random_range(0..ORDERS),
        }
    }
}

/// DNS settings together with precomputed values derived from the settings.
struct CompiledOptions {
    options: DnsOptions,
    domains: Vec<String>,
    /// The normalized `domain`. Responses to reverse lookups use it, because such names are in neither domain.
    primary_domain: String,
    /// Catalog of the datacenter in `options`. `None` for the local datacenter.
    remote: Option<Arc<dyn CatalogView>>,
}

impl CompiledOptions {
    fn new(options: DnsOptions) -> Self {
        Self {
            domains: name::normalize_domains(
                std::iter::once(&options.domain).chain(&options.alt_domain),
            ),
            primary_domain: options.domain.trim_matches('.').to_ascii_lowercase(),
            options,
            remote: None,
        }
    }

    fn recursive(&self) -> bool {
        !self.options.recursors.addresses.is_empty()
    }

    fn style(&self) -> ResponseStyle {
        ResponseStyle {
            answer_limit: self.options.udp_answer_limit,
            set_tc: self.options.enable_truncate,
            compress: !self.options.disable_compression,
            recursion: self.recursive(),
        }
    }

    /// Returns the configured domain that contains the name `text`, falling back to the primary domain.
    fn domain_of(&self, text: &str) -> &str {
        let text = text.trim_end_matches('.');
        self.domains
            .iter()
            .find(|domain| name::strip_domain(text, domain).is_some())
            .unwrap_or(&self.primary_domain)
    }
}

impl DnsResolver {
    pub(crate) fn new(options: DnsOptions, deps: DnsDeps, recursion: RecursorClient) -> Self {
        Self {
            view: deps.view,
            datacenters: deps.datacenters,
            access: deps.access,
            options: ArcSwap::from_pointee(CompiledOptions::new(options)),
            metrics: deps.metrics,
            recursion,
            expressions: TemplateRegexCache::default(),
            clock: deps.clock,
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            destinations_unavailable: AtomicBool::new(false),
            empty_state: Arc::default(),
            cache: Mutex::default(),
        }
    }

    /// Applies new settings to all subsequent queries.
    pub(crate) fn reload(&self, options: DnsOptions) {
        self.options.store(Arc::new(CompiledOptions::new(options)));
    }

    #[cfg(test)]
    pub(crate) fn metrics(&self) -> &DnsMetrics {
        &self.metrics
    }

    pub(crate) fn refused_connection(&self, reason: &'static str) {
        self.metrics.refused(reason);
    }

    /// Handles a packet.
    pub(crate) fn answer(
        &self,
        packet: &[u8],
        via: DnsTransport,
        client: IpAddr,
        rng: &mut SmallRng,
    ) -> QueryOutcome {
        let started_at = self.clock.monotonic();
        let source = QuerySource::new(via, client, started_at, rng);
        if let Some((response, kind)) = self.cached_response(packet, source) {
            self.observe_duration(kind, started_at);
            return self.count(response);
        }
        match message::receive(packet) {
            DecodedPacket::Question(question) => {
                let kind = question.queries.first().map(|query| query.query_type());
                let progress = QueryProgress::default();
                let step = self.reply(question, Some(packet), source, progress, rng);
                if let (Some(kind), QueryOutcome::Reply(_)) = (kind, &step) {
                    self.observe_duration(kind, started_at);
                }
                step
            }
            DecodedPacket::Refused {
                bytes,
                rcode,
                reason,
            } => {
                self.metrics.count_response(rcode);
                self.metrics.malformed(reason);
                QueryOutcome::Reply(bytes)
            }
            DecodedPacket::Ignored(reason) => {
                self.metrics.malformed(reason);
                QueryOutcome::NoReply
            }
        }
    }

    fn observe_duration(&self, kind: RecordType, started_at: Duration) {
        self.metrics
            .observe_duration(kind, self.clock.monotonic().saturating_sub(started_at));
    }

    /// Returns `true` if `target` is a service outside the `default` namespace that the `dns` token may not read.
    ///
    /// Such queries are common, because containers try their project's namespace first. The servers would deny a
    /// request for the catalog view.
    fn is_in_hidden_namespace(&self, target: &QueriedName) -> bool {
        let (QueriedName::Service { name, .. }
        | QueriedName::Mesh { name, .. }
        | QueriedName::Virtual { name, .. }) = target
        else {
            return false;
        };
        if !self.access.is_enabled() || ServiceName::parse(name).is_in_default() {
            return false;
        }
        let token = QueriedToken::Agent(self.access.token(TokenSlot::Dns));
        let service = AclResource::Service;
        let read = AclAccess::Read;
        let known = token.known_authorizer(&self.access);
        known.is_some_and(|token| !token.allows(service, name.as_bytes(), read).allowed)
    }

    /// Answers a decoded query. The response may be cached only if the raw `packet` is provided.
    fn reply(
        &self,
        question: Box<Message>,
        packet: Option<&[u8]>,
        source: QuerySource,
        progress: QueryProgress,
        rng: &mut SmallRng,
    ) -> QueryOutcome {
        let QuerySource {
            via,
            client,
            started_at,
            order,
        } = source;
        let compiled = self.options.load_full();
        let Some(query) = question.queries.first() else {
            return QueryOutcome::NoReply;
        };
        let owner = query.name().to_lowercase();
        let qtype = query.query_type();
        let text = name::text(&owner);
        let target = name::parse(&text, &compiled.domains);
        if target == QueriedName::Foreign {
            return self.answer_foreign(question, compiled, source, progress, rng);
        }
        let target = match self.with_peer(target, &compiled.options.datacenter) {
            target if self.is_in_hidden_namespace(&target) => QueriedName::Invalid,
            target => target,
        };
        let own = compiled;
        let Some(compiled) = self.options_for(&target, qtype, &own) else {
            return self.servfail(&question, &own, EmptyResponseCause::NoView);
        };
        let state = match self.read_view(&target, qtype, &compiled) {
            Ok(state) => state,
            Err(Some(missing)) => {
                return self.wait_for_data(question, compiled, source, missing, progress);
            }
            Err(None) => return self.servfail(&question, &compiled, EmptyResponseCause::NoView),
        };
        let (reader, mut query_reader) = match self.permissions(&target, &state, client, &progress)
        {
            Ok(permissions) => permissions,
            Err(token) => {
                let missing = MissingData::Token(token);
                return self.wait_for_data(question, compiled, source, missing, progress);
            }
        };
        let remote = self.fail_over(&target, &state, &compiled, &query_reader, &progress);
        let (target, state, compiled, remote_query) = match remote {
            Ok(None) => (target, state, compiled, None),
            Ok(Some(remote)) => {
                let target = remote.name_in_target_catalog(target);
                query_reader = query_reader.for_peer(&remote.query.peer);
                (target, remote.state, remote.compiled, Some(remote.query))
            }
            Err(missing) => {
                return self.wait_for_data(question, compiled, source, missing, progress);
            }
        };
        let zone = ZoneSnapshot {
            compiled: &compiled,
            state: &state,
            expressions: &self.expressions,
            client: message::client_address(&question, client),
            clock: self.clock.as_ref(),
            reader: &reader,
            query_reader: &query_reader,
            remote_query: remote_query.as_ref(),
            order,
        };
        let most = message::answer_creation_limit(&question, via, compiled.style());
        let builder = zone.response_builder(&owner, qtype, &text, most);
        let mut sections = match zone.sections(&target, &builder, rng) {
            Ok(sections) => sections,
            // Forward reverse lookups for addresses that are not in the catalog, because a recursor may be able to
            // resolve them.
            Err(_) if compiled.recursive() => {
                return self.forward_or_refuse(question, compiled, via, client, started_at);
            }
            Err(cause) => {
                let sections = builder.sections(LookupResult::NoName(cause), rng);
                return self.respond(&question, &compiled, sections, via);
            }
        };
        if let (Some(packet), Some(orders)) = (packet, sections.orders)
            && sections.aliases.is_empty()
            && Arc::ptr_eq(&compiled, &own)
            && self.may_cache(&target, &compiled)
        {
            let inputs = ResponseInputs {
                target,
                kind: qtype,
                via,
                compiled: own,
                state: Arc::downgrade(&state),
                authorizer: reader.authorizer().cloned(),
            };
            let Some(response) = EncodedResponse::new(&question, &compiled, sections, via) else {
                return self.servfail(&question, &compiled, EmptyResponseCause::NotSendable);
            };
            self.cache_response(packet, inputs, order, orders, &response);
            return self.count(response);
        }
        let unknown = self.follow_aliases(&mut sections, &owner, qtype, zone, &own, rng);
        if let Some(missing) = unknown.filter(|_| progress.views < WAITS_MAX) {
            return self.wait_for_data(question, compiled, source, missing, progress);
        }
        if compiled.recursive() && !sections.aliases.is_empty() {
            return QueryOutcome::Pending(Box::new(PendingQuery {
                question,
                compiled,
                via,
                client,
                started_at,
                waiting_for: WaitingFor::Aliases(sections),
            }));
        }
        self.respond(&question, &compiled, sections, via)
    }

    /// Adds the addresses of alias targets that are in the catalog. Returns the first catalog view that is needed but
    /// not yet available, if any.
    fn follow_aliases(
        &self,
        sections: &mut ResponseSections,
        owner: &Name,
        qtype: RecordType,
        zone: ZoneSnapshot<'_>,
        own: &Arc<CompiledOptions>,
        rng: &mut SmallRng,
    ) -> Option<MissingData> {
        let mut unknown = None;
        alias::follow_in_catalog(sections, owner, qtype, |name| {
            let text = name::text(&name.to_lowercase());
            let target = name::parse(&text, &zone.compiled.domains);
            let kind = alias::target_type(qtype);
            let compiled = self.options_for(&target, kind, own)?;
            let state = match self.read_view(&target, kind, &compiled) {
                Ok(state) => state,
                Err(missing) => {
                    unknown = unknown.take().or(missing);
                    return None;
                }
            };
            let zone = ZoneSnapshot {
                compiled: &compiled,
                state: &state,
                query_reader: zone.reader,
                remote_query: None,
                ..zone
            };
            let builder = zone.response_builder(name, kind, &text, ANSWERS_MAX);
            zone.sections(&target, &builder, rng).ok()
        });
        unknown
    }

    /// Returns the catalog state needed to resolve `target`. On failure, the error contains the view to wait for, or
    /// `None` if the state is too stale.
    fn read_view(
        &self,
        target: &QueriedName,
        qtype: RecordType,
        compiled: &CompiledOptions,
    ) -> Result<Arc<CatalogState>, Option<MissingData>> {
        let options = &compiled.options;
        let Some(topic) = topic_of(target, qtype, &options.datacenter) else {
            return Ok(self.empty_state.clone());
        };
        let catalog = compiled.remote.as_ref().unwrap_or(&self.view);
        match catalog.read_topic(&topic) {
            CatalogViewState::Ready { state, age } if age <= options.max_stale => Ok(state),
            CatalogViewState::Ready { .. } => Err(None),
            CatalogViewState::Unknown => Err(Some(compiled.missing_view(topic))),
        }
    }

    /// Returns the permissions for the response and the permissions for the instances selected by a prepared query. If
    /// a token is not cached, returns that token as the error.
    fn permissions(
        &self,
        target: &QueriedName,
        state: &Arc<CatalogState>,
        client: IpAddr,
        progress: &QueryProgress,
    ) -> Result<(DnsPermissions<'_>, DnsPermissions<'_>), QueriedToken> {
        if !self.access.is_enabled() || Arc::ptr_eq(state, &self.empty_state) {
            return Ok((DnsPermissions::everything(), DnsPermissions::everything()));
        }
        let of_token = |token: QueriedToken| {
            let resolved = progress.tokens.iter().find(|(known, _)| *known == token);
            let resolved = resolved.map(|(_, authorizer)| authorizer.clone());
            match resolved.or_else(|| token.known_authorizer(&self.access)) {
                Some(authorizer) => Ok(DnsPermissions::new(
                    &self.access,
                    authorizer,
                    client,
                    matches!(target, QueriedName::Imported { .. }),
                )),
                None => Err(token),
            }
        };
        let reader = of_token(QueriedToken::Agent(self.access.token(TokenSlot::Dns)))?;
        let query_reader = match query_token(target, state) {
            Some(token) => of_token(token)?,
            None => reader.clone(),
        };
        Ok((reader, query_reader))
    }

    /// Defers a query until the missing data arrives from a server. Responds with SERVFAIL if the query has already
    /// waited too many times or too many queries are pending.
    fn wait_for_data(
        &self,
        question: Box<Message>,
        compiled: Arc<CompiledOptions>,
        source: QuerySource,
        missing: MissingData,
        progress: QueryProgress,
    ) -> QueryOutcome {
        let (may_wait, cause) = match &missing {
            MissingData::View(_) | MissingData::RemoteView(_) => {
                (progress.views < WAITS_MAX, EmptyResponseCause::NoView)
            }
            MissingData::Token(_) => (
                progress.tokens.len() < TOKENS_MAX,
                EmptyResponseCause::NoPermissions,
            ),
        };
        let permit = Arc::clone(&self.waiting).try_acquire_owned();
        let Some(permit) = permit.ok().filter(|_| may_wait) else {
            return self.servfail(&question, &compiled, cause);
        };
        QueryOutcome::Pending(Box::new(PendingQuery {
            question,
            compiled,
            via: source.via,
            client: source.client,
            started_at: source.started_at,
            waiting_for: WaitingFor::Data {
                missing,
                progress,
                _permit: permit,
            },
        }))
    }

    /// Forwards a query for an external name to the recursors. Responds with REFUSED if no recursors are configured.
    fn forward_or_refuse(
        &self,
        question: Box<Message>,
        compiled: Arc<CompiledOptions>,
        via: DnsTransport,
        client: IpAddr,
        started_at: Duration,
    ) -> QueryOutcome {
        if !compiled.recursive() {
            self.metrics.count_response("refused");
            self.metrics.empty(EmptyResponseCause::Foreign);
            let bytes =
                message::without_records(&question, ResponseCode::Refused, compiled.style());
            return bytes.map_or(QueryOutcome::NoReply, QueryOutcome::Reply);
        }
        let recursors = &compiled.options.recursors;
        match self.recursion.admit(recursors, client, &question) {
            Ok(permit) => QueryOutcome::Pending(Box::new(PendingQuery {
                question,
                compiled,
                via,
                client,
                started_at,
                waiting_for: WaitingFor::Answer(permit),
            })),
            Err(cause) => self.servfail(&question, &compiled, cause),
        }
    }

    /// Completes a pending query. Returns `None` if no response should be sent.
    pub(crate) async fn finish(&self, later: PendingQuery) -> Option<Vec<u8>> {
        let PendingQuery {
            question,
            compiled,
            via,
            client,
            started_at,
            waiting_for,
        } = later;
        let kind = question.queries.first()?.query_type();
        let recursors = &compiled.options.recursors;
        let step = match waiting_for {
            WaitingFor::Data {
                missing,
                progress,
                _permit,
            } => match self.receive_data(missing, progress).await {
                Ok(progress) => {
                    let id = u64::from(question.metadata.id);
                    let mut rng = SmallRng::seed_from_u64(started_at.as_nanos() as u64 ^ id << 48);
                    let source = QuerySource::new(via, client, started_at, &mut rng);
                    match self.reply(question, None, source, progress, &mut rng) {
                        QueryOutcome::Pending(later) => return Box::pin(self.finish(*later)).await,
                        step => step,
                    }
                }
                Err(cause) => self.servfail(&question, &compiled, cause),
            },
            WaitingFor::Answer(_permit) => {
                let packet = message::query_for_recursor(&question)?;
                match self
                    .recursion
                    .query_recursors(recursors, &packet, !via.is_udp())
                    .await
                {
                    Ok(answer) => self.forward_response(&question, answer, via),
                    Err(cause) => self.servfail(&question, &compiled, cause),
                }
            }
            WaitingFor::Aliases(mut sections) => {
                let asking = alias::follow_at_recursors(
                    &mut sections,
                    kind,
                    client,
                    &self.recursion,
                    recursors,
                );
                // After a timeout, the response contains the aliases without their addresses.
                let _ = tokio::time::timeout(ALIAS_LOOKUP_TIMEOUT, asking).await;
                self.respond(&question, &compiled, sections, via)
            }
        };
        self.observe_duration(kind, started_at);
        match step {
            QueryOutcome::Reply(bytes) => Some(bytes),
            QueryOutcome::NoReply | QueryOutcome::Pending(_) => None,
        }
    }

    /// Waits for the missing view or token and returns the updated progress. Fails if the token cannot be resolved.
    async fn receive_data(
        &self,
        missing: MissingData,
        mut progress: QueryProgress,
    ) -> Result<QueryProgress, EmptyResponseCause> {
        match missing {
            MissingData::View(topic) => {
                // If the view is still unknown after the wait, do not wait again.
                progress.views = if receive_view(self.view.as_ref(), &topic).await {
                    progress.views + 1
                } else {
                    WAITS_MAX
                };
            }
            MissingData::RemoteView(view) => {
                let is_known = receive_view(view.catalog.as_ref(), &view.topic).await;
                progress.views = if is_known || view.is_optional {
                    progress.views + 1
                } else {
                    WAITS_MAX
                };
                if !is_known {
                    progress.unresponsive_datacenters.push(view.datacenter);
                }
            }
            MissingData::Token(token) => {
                let resolving = token.authorizer(&self.access);
                let resolved = tokio::time::timeout(TOKEN_LOOKUP_TIMEOUT, resolving).await;
                let Ok(Ok(authorizer)) = resolved else {
                    return Err(EmptyResponseCause::NoPermissions);
                };
                progress.tokens.push((token, authorizer));
            }
        }
        Ok(progress)
    }

    fn forward_response(
        &self,
        question: &Message,
        answer: Vec<u8>,
        via: DnsTransport,
    ) -> QueryOutcome {
        let known = Message::from_vec(&answer).map(|message| message.metadata.response_code);
        self.metrics.count_response(match known {
            Ok(ResponseCode::NXDomain) => "nxdomain",
            _ => "noerror",
        });
        match message::response_for_client(question, answer, via) {
            Some((bytes, cut)) => {
                self.metrics.truncated.inc_by(cut.into());
                QueryOutcome::Reply(bytes)
            }
            None => QueryOutcome::NoReply,
        }
    }

    fn respond(
        &self,
        question: &Message,
        compiled: &CompiledOptions,
        sections: ResponseSections,
        via: DnsTransport,
    ) -> QueryOutcome {
        match EncodedResponse::new(question, compiled, sections, via) {
            Some(response) => self.count(response),
            None => self.servfail(question, compiled, EmptyResponseCause::NotSendable),
        }
    }

    fn count(&self, response: EncodedResponse) -> QueryOutcome {
        if let Some(cause) = response.empty_cause {
            self.metrics.empty(cause);
        }
        self.metrics.count_response(if response.exists {
            "noerror"
        } else {
            "nxdomain"
        });
        self.metrics.truncated.inc_by(response.is_truncated.into());
        QueryOutcome::Reply(response.bytes)
    }

    fn servfail(
        &self,
        question: &Message,
        compiled: &CompiledOptions,
        cause: EmptyResponseCause,
    ) -> QueryOutcome {
        self.metrics.count_response("servfail");
        self.metrics.empty(cause);
        let bytes = message::without_records(question, ResponseCode::ServFail, compiled.style());
        bytes.map_or(QueryOutcome::NoReply, QueryOutcome::Reply)
    }
}

/// Waits for a catalog view. Returns `true` if the view is available afterwards.
async fn receive_view(catalog: &dyn CatalogView, topic: &ViewTopic) -> bool {
    catalog.wait(topic).await;
    matches!(catalog.read_topic(topic), CatalogViewState::Ready { .. })
}

/// Returns the token stored with a prepared query, if any. The query selects only instances that this token may read.
fn query_token(target: &QueriedName, state: &CatalogState) -> Option<QueriedToken> {
    let QueriedName::Query { name, .. } = target else {
        return None;
    };
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let query = reader.find_prepared_query(name)?;
    let hash = reader.query_token_hash(query)?;
    Some(QueriedToken::PreparedQuery(hash))
}
