//! Caches encoded responses for services with few instances, to speed up queries that repeat within the same second.
//!
//! Each permutation of the instances is cached separately, and every query picks a random permutation just as it would
//! without the cache. A cached response is never returned after the catalog, the settings or the permissions have
//! changed.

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
/// Length of the ID at the start of a DNS message.
const ID_BYTES: usize = 2;

/// Responses cached during the current second. The cache is cleared every second, because empty responses use the
/// current time as their SOA serial number.
#[derive(Default)]
pub(super) struct ResponseCache {
    second: u64,
    bytes: usize,
    /// Cache entries, keyed by the query packet without its ID.
    queries: HashMap<Vec<u8>, CachedQuery, RandomState>,
}

struct CachedQuery {
    inputs: ResponseInputs,
    /// Responses indexed by the permutation of the instances.
    responses: Vec<Option<EncodedResponse>>,
}

/// Inputs that determine a response, apart from the query packet, the time and the instance order.
pub(super) struct ResponseInputs {
    pub(super) target: QueriedName,
    pub(super) kind: RecordType,
    pub(super) via: DnsTransport,
    pub(super) compiled: Arc<CompiledOptions>,
    pub(super) state: Weak<CatalogState>,
    pub(super) authorizer: Option<Arc<dyn Authorizer>>,
}

impl ResponseInputs {
    fn is_current(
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
    /// Returns the cached response for a packet and the queried record type, or `None` if there is no valid entry.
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
        if !inputs.is_current(source.via, &compiled, state, reader.authorizer()) {
            return None;
        }
        let mut response = response.clone();
        response.bytes[..ID_BYTES].copy_from_slice(id);
        Some((response, inputs.kind))
    }

    /// Returns `true` if the response for `target` depends only on [`ResponseInputs`] and building it has no side
    /// effects.
    pub(super) fn may_cache(&self, target: &QueriedName, compiled: &CompiledOptions) -> bool {
        // Reads that are allowed only by the default ACL policy must be reported, which a cache hit would skip.
        let is_reported = self.access.is_enabled() && self.access.defaults().allow;
        matches!(target, QueriedName::Service { .. }) && compiled.remote.is_none() && !is_reported
    }

    /// Stores a response in the cache. `order` selects the permutation of the instances, and `orders` is the number of
    /// permutations.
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
                && (known.inputs).is_current(inputs.via, &inputs.compiled, state, authorizer)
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
