//! DNS server metrics, such as responses by response code and empty responses by cause.

use std::time::Duration;

use hickory_proto::rr::RecordType;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use weft_cluster::query_merge::MergeOutcome;

/// Reason why a response has no records. Each variant has a stable reason ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EmptyResponseCause {
    UnknownNode,
    UnknownService,
    UnknownQuery,
    UnknownAddress,
    UnknownDatacenter,
    /// The `dns` token is not allowed to read the queried node or service.
    Denied,
    NoSuchTag,
    NoSuchPort,
    NotInMesh,
    NothingHealthy,
    NotAName,
    NoSuchType,
    Foreign,
    NoView,
    /// A merged prepared query has found no instances, and at least one of its sources has not answered.
    SourcesFailed,
    /// The token's permissions could not be resolved.
    NoPermissions,
    NotSendable,
    RecursorsFailed,
    RecursionsMax,
    RecursionsOfClient,
    RecursionLoop,
}

impl EmptyResponseCause {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::UnknownNode => "dns.unknown_node",
            Self::UnknownService => "dns.unknown_service",
            Self::UnknownQuery => "dns.unknown_query",
            Self::UnknownAddress => "dns.unknown_address",
            Self::UnknownDatacenter => "dns.unknown_datacenter",
            Self::Denied => "dns.denied",
            Self::NoSuchTag => "dns.no_such_tag",
            Self::NoSuchPort => "dns.no_such_port",
            Self::NotInMesh => "dns.not_in_mesh",
            Self::NothingHealthy => "dns.nothing_healthy",
            Self::NotAName => "dns.not_a_name",
            Self::NoSuchType => "dns.no_such_type",
            Self::Foreign => "dns.foreign_name",
            Self::NoView => "dns.no_view",
            Self::SourcesFailed => "dns.sources_failed",
            Self::NoPermissions => "dns.no_permissions",
            Self::NotSendable => "dns.not_sendable",
            Self::RecursorsFailed => "dns.recursors_failed",
            Self::RecursionsMax => "dns.recursions_max",
            Self::RecursionsOfClient => "dns.recursions_of_client",
            Self::RecursionLoop => "dns.recursion_loop",
        }
    }
}

/// Result of a query to one recursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecursorOutcome {
    Answered,
    /// A response code other than NOERROR and NXDOMAIN.
    Refused,
    Unreachable,
    TimedOut,
    /// A UDP response with the TC flag; the query is repeated over TCP.
    Truncated,
    /// A packet that does not match the query.
    Stray,
}

impl RecursorOutcome {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Answered => "answered",
            Self::Refused => "refused",
            Self::Unreachable => "unreachable",
            Self::TimedOut => "timed_out",
            Self::Truncated => "cut",
            Self::Stray => "stray",
        }
    }
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RcodeLabel {
    rcode: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CauseLabel {
    reason: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct OutcomeLabel {
    outcome: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct TypeLabel {
    r#type: &'static str,
}

#[derive(Clone, Debug)]
pub struct DnsMetrics {
    queries: Family<RcodeLabel, Counter>,
    empty: Family<CauseLabel, Counter>,
    refused: Family<CauseLabel, Counter>,
    malformed: Family<CauseLabel, Counter>,
    recursors: Family<OutcomeLabel, Counter>,
    merged: Family<OutcomeLabel, Counter>,
    durations: Family<TypeLabel, Histogram, fn() -> Histogram>,
    pub(crate) truncated: Counter,
}

impl Default for DnsMetrics {
    fn default() -> Self {
        Self {
            queries: Family::default(),
            empty: Family::default(),
            refused: Family::default(),
            malformed: Family::default(),
            recursors: Family::default(),
            merged: Family::default(),
            durations: Family::new_with_constructor(durations),
            truncated: Counter::default(),
        }
    }
}

/// Creates the query duration histogram. Buckets range from 20 µs (responses from memory) to 5 s (recursors that query
/// other servers).
fn durations() -> Histogram {
    Histogram::new(exponential_buckets(0.00002, 4.0, 10))
}

impl DnsMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_dns_queries",
            "Queries answered, by response code",
            self.queries.clone(),
        );
        registry.register(
            "weft_dns_query_duration_seconds",
            "Time from a query to its response, by record type",
            self.durations.clone(),
        );
        registry.register(
            "weft_dns_empty_answers",
            "Responses without the requested records, by cause",
            self.empty.clone(),
        );
        registry.register(
            "weft_dns_refused_connections",
            "TCP connections closed because of a limit, by reason",
            self.refused.clone(),
        );
        registry.register(
            "weft_dns_truncated",
            "Responses truncated to the size limit of the transport",
            self.truncated.clone(),
        );
        registry.register(
            "weft_dns_malformed",
            "Packets that are not valid queries, by reason",
            self.malformed.clone(),
        );
        registry.register(
            "weft_dns_recursor_questions",
            "Queries sent to recursors, by outcome",
            self.recursors.clone(),
        );
        registry.register(
            "weft_dns_merged_queries",
            "Queries for prepared queries that merge datacenters or peers, by outcome",
            self.merged.clone(),
        );
    }

    pub(crate) fn count_merged_query(&self, outcome: MergeOutcome) {
        let outcome = outcome.label();
        self.merged.get_or_create(&OutcomeLabel { outcome }).inc();
    }

    pub(crate) fn count_response(&self, rcode: &'static str) {
        self.queries.get_or_create(&RcodeLabel { rcode }).inc();
    }

    pub(crate) fn observe_duration(&self, kind: RecordType, time: Duration) {
        let label = TypeLabel {
            r#type: type_label(kind),
        };
        self.durations
            .get_or_create(&label)
            .observe(time.as_secs_f64());
    }

    pub(crate) fn refused(&self, reason: &'static str) {
        self.refused.get_or_create(&CauseLabel { reason }).inc();
    }

    pub(crate) fn malformed(&self, reason: &'static str) {
        self.malformed.get_or_create(&CauseLabel { reason }).inc();
    }

    pub(crate) fn recursor(&self, outcome: RecursorOutcome) {
        let outcome = outcome.label();
        self.recursors
            .get_or_create(&OutcomeLabel { outcome })
            .inc();
    }

    pub(crate) fn empty(&self, cause: EmptyResponseCause) {
        self.empty
            .get_or_create(&CauseLabel {
                reason: cause.reason(),
            })
            .inc();
    }
}

/// Returns the metrics label for a record type. Uncommon types share one label, which bounds the number of time series.
fn type_label(kind: RecordType) -> &'static str {
    match kind {
        RecordType::A => "a",
        RecordType::AAAA => "aaaa",
        RecordType::ANY => "any",
        RecordType::CNAME => "cname",
        RecordType::NS => "ns",
        RecordType::PTR => "ptr",
        RecordType::SOA => "soa",
        RecordType::SRV => "srv",
        RecordType::TXT => "txt",
        _ => "other",
    }
}
