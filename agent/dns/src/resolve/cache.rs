//! Encoded responses about services with few instances, for queries that are repeated within a second.
//!
//! Each order of the instances has its own response, and the order is drawn for each query as if there were no cache.
//!
//! Owns: which responses are kept, and the check that they are still right.
//! Never: returns a response after the catalog, the settings or the permissions have changed.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use foldhash::fast::RandomState;
use hickory_proto::rr::RecordType;
use weft_catalog::CatalogState;
use weft_catalog::acl::Authorizer;

use super::{CompiledOptions, DnsResolver, EncodedResponse, QueryProgress, QuerySource};
use crate::message::DnsTransport;
use crate::name::QueriedName;

const QUERIES_MAX: usize = 512;
const TOTAL_BYTES_MAX: usize = 1 << 20;
/// A message begins with its id.
const ID_BYTES: usize = 2;

/// The responses of one second. Those without records contain the time, as the serial number of their SOA record.
#[derive(Default)]
pub(super) struct ResponseCache {
    second: u64,
    bytes: usize,
    /// By the query's packet without its id.
    queries: HashMap<Vec<u8>, CachedQuery, RandomState>,
}

struct CachedQuery {
    inputs: ResponseInputs,
    /// By the order of the instances.
    responses: Vec<Option<EncodedResponse>>,
}

/// Everything that a response depends on, besides the packet, the time and the order.
pub(super) struct ResponseInputs {
    pub(super) target: QueriedName,
    pub(super) kind: RecordType,
    pub(super) via: DnsTransport,
    pub(super) compiled: Arc<CompiledOptions>,
    pub(super) state: Weak<CatalogState>,
    pub(super) authorizer: Option<Arc<dyn Authorizer>>,
}

impl ResponseInputs {
    fn are(
        &self,
        via: DnsTransport,
        compiled: &Arc<CompiledOptions>,
        state: *const CatalogState,
        authorizer: Option<&Arc<dyn Authorizer>>,
    ) -> bool {
        let is_same_token = match (&self.authorizer, authorizer) {
            (Some(ours), Some(theirs)) => Arc::ptr_eq(ours, theirs),
            (ours, theirs) => ours.is_none() && theirs.is_none(),
        };
        is_same_token
            && self.via == via
            && Arc::ptr_eq(&self.compiled, compiled)
            && std::ptr::eq(self.state.as_ptr(), state)
    }
}

impl DnsResolver {
    /// The kept response to a packet, and the type that it asks for.
    pub(super) fn cached_response(
        &self,
        packet: &[u8],
        source: QuerySource,
    ) -> Option<(EncodedResponse, RecordType)> {
        let (id, query) = packet.split_at_checked(ID_BYTES)?;
        let second = self.clock.wall().get() / 1_000;
        let mut cache = self.cache.lock();
        if cache.second != second {
            *cache = ResponseCache {
                second,
                ..ResponseCache::default()
            };
        }
        let CachedQuery { inputs, responses } = cache.queries.get(query)?;
        let response = responses[source.order % responses.len()].as_ref()?;
        let target = &inputs.target;
        let compiled = self.options.load();
        let state = self.read_view(target, inputs.kind, &compiled).ok()?;
        let progress = QueryProgress::default();
        let (reader, _) = self
            .permissions(target, &state, source.client, &progress)
            .ok()?;
        let state = Arc::as_ptr(&state);
        if !inputs.are(source.via, &compiled, state, reader.authorizer()) {
            return None;
        }
        let mut response = response.clone();
        response.bytes[..ID_BYTES].copy_from_slice(id);
        Some((response, inputs.kind))
    }

    /// Whether a response about `target` depends only on [`ResponseInputs`], and making it has no other effect.
    pub(super) fn may_cache(&self, target: &QueriedName, compiled: &CompiledOptions) -> bool {
        // Each read that only the default policy allows is reported.
        let is_reported = self.access.is_enabled() && self.access.defaults().allow;
        matches!(target, QueriedName::Service { .. }) && compiled.remote.is_none() && !is_reported
    }

    /// Keeps a response. `order`: the query's number for the order of the instances, and how many orders there are.
    pub(super) fn cache_response(
        &self,
        packet: &[u8],
        inputs: ResponseInputs,
        order: usize,
        orders: usize,
        response: &EncodedResponse,
    ) {
        let query = &packet[ID_BYTES..];
        let mut cache = self.cache.lock();
        let is_known = cache.queries.get(query).is_some_and(|known| {
            let state = inputs.state.as_ptr();
            let authorizer = inputs.authorizer.as_ref();
            known.responses.len() == orders
                && (known.inputs).are(inputs.via, &inputs.compiled, state, authorizer)
        });
        if cache.bytes >= TOTAL_BYTES_MAX || (!is_known && cache.queries.len() >= QUERIES_MAX) {
            return;
        }
        if !is_known {
            cache.bytes += query.len() + orders * size_of::<EncodedResponse>();
            let responses = vec![None; orders];
            let known = CachedQuery { inputs, responses };
            cache.queries.insert(query.to_vec(), known);
        }
        cache.bytes += response.bytes.len();
        if let Some(known) = cache.queries.get_mut(query) {
            known.responses[order % orders] = Some(response.clone());
        }
    }
}
