//! Dispatches DNS queries. Each query is answered from the catalog, forwarded to the recursors or refused, and the
//! outcome is recorded in the metrics.

mod cache;
mod compiled_options;
mod datacenters;
mod destination;
mod merge;
mod pending;
mod tokens;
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
use rand::RngExt as _;
use rand::rngs::SmallRng;
use tokio::sync::Semaphore;
use weft_acl::AccessControl;
use weft_catalog::CatalogState;
use weft_catalog::prepared_query::TemplateRegexCache;
use weft_cluster::{CatalogView, CatalogViewState, DatacenterDirectory};
use weft_proto::clock::Clock;

use self::topic::topic_of;
use super::alias;
use super::answer::{ANSWERS_MAX, ResponseSections};
use super::deps::DnsDeps;
use super::lookup::LookupResult;
use super::message::{self, DecodedPacket, DnsTransport};
use super::metrics::{DnsMetrics, EmptyResponseCause};
use super::name::{self, QueriedName};
use super::options::DnsOptions;
use super::recurse::RecursorClient;
use super::shuffle::ORDERS;
use cache::{ResponseCache, ResponseInputs};
use compiled_options::CompiledOptions;
use merge::FailedSources;
use pending::{MissingData, PendingQuery, QueryProgress, WAITS_MAX, WaitingFor};
use zone::ZoneSnapshot;

/// Maximum number of queries waiting for catalog views or permissions. Excess queries receive SERVFAIL.
const WAITING_MAX: usize = 1_024;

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
    failed_sources: Mutex<FailedSources>,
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
            failed_sources: Mutex::default(),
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

    /// Answers a decoded query. The response may be cached only if the raw `packet` is provided.
    fn reply(
        &self,
        question: Box<Message>,
        packet: Option<&[u8]>,
        source: QuerySource,
        progress: QueryProgress,
        rng: &mut SmallRng,
    ) -> QueryOutcome {
        let QuerySource { via, client, .. } = source;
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
        let merged = self.merged_query(&target, qtype, &state);
        let merged = merged.map(|query| self.read_sources(query, &state, &compiled, &progress));
        let (remote, merged) = match (remote, merged.transpose()) {
            (Ok(remote), Ok(merged)) => (remote, merged),
            (Err(missing), _) | (_, Err(missing)) => {
                return self.wait_for_data(question, compiled, source, missing, progress);
            }
        };
        let (target, state, compiled, remote_query) = match remote {
            None => (target, state, compiled, None),
            Some(remote) => {
                let target = remote.name_in_target_catalog(target);
                query_reader = query_reader.for_peer(&remote.query.peer);
                (target, remote.state, remote.compiled, Some(remote.query))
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
            order: source.order,
        };
        let most = message::answer_creation_limit(&question, via, compiled.style());
        let builder = zone.response_builder(&owner, qtype, &text, most);
        let sections = match merged {
            Some(merged) => merged.sections(&zone, &builder, &own.options.datacenter, rng),
            None => zone.sections(&target, &builder, rng),
        };
        let mut sections = match sections {
            Ok(sections) => sections,
            Err(cause @ EmptyResponseCause::SourcesFailed) => {
                return self.servfail(&question, &compiled, cause);
            }
            // Forward reverse lookups for addresses that are not in the catalog, because a recursor may be able to
            // resolve them.
            Err(_) if compiled.recursive() => {
                return self.forward_or_refuse(question, compiled, via, client, source.started_at);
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
            self.cache_response(packet, inputs, source.order, orders, &response);
            return self.count(response);
        }
        match self.follow_aliases(&mut sections, &owner, qtype, zone, &own, rng) {
            Some(missing) if progress.views < WAITS_MAX => {
                self.wait_for_data(question, compiled, source, missing, progress)
            }
            _ => self.respond_after_aliases(question, compiled, source, sections),
        }
    }

    /// Responds, after asking the recursors for any alias targets that are not in the catalog.
    fn respond_after_aliases(
        &self,
        question: Box<Message>,
        compiled: Arc<CompiledOptions>,
        source: QuerySource,
        sections: ResponseSections,
    ) -> QueryOutcome {
        if !compiled.recursive() || sections.aliases.is_empty() {
            return self.respond(&question, &compiled, sections, source.via);
        }
        QueryOutcome::Pending(Box::new(PendingQuery {
            question,
            compiled,
            via: source.via,
            client: source.client,
            started_at: source.started_at,
            waiting_for: WaitingFor::Aliases(sections),
        }))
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
