//! Resolves names outside weft's domains.
//!
//! If a name is listed as the `Destination` in a service's `service-defaults`, the response contains the service's
//! virtual address, so that the client connects through the mesh. All other queries are forwarded to the recursors.
//!
//! While the destinations are unavailable, all queries are forwarded. Queries stop waiting for the destinations after
//! the first unsuccessful wait.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hickory_proto::op::Message;
use hickory_proto::rr::RecordType;
use rand::rngs::SmallRng;
use weft_catalog::ReadTrace;
use weft_catalog::view::ViewTopic;
use weft_cluster::CatalogViewState;

use super::{CompiledOptions, DnsResolver, MissingData, QueryOutcome, QueryProgress, QuerySource};
use crate::answer::{ANSWERS_MAX, ResponseBuilder};
use crate::lookup::LookupResult;
use crate::name::{self, QueriedName};

/// Record types that can contain an address. This includes `HTTPS` and `SVCB`.
const ADDRESS_TYPES: [RecordType; 5] = [
    RecordType::A,
    RecordType::AAAA,
    RecordType::ANY,
    RecordType::HTTPS,
    RecordType::SVCB,
];

/// A service that represents the queried external host.
struct FoundDestination {
    service: String,
    address: Ipv4Addr,
}

impl DnsResolver {
    /// Answers a query for a name in another domain.
    pub(super) fn answer_foreign(
        &self,
        question: Box<Message>,
        compiled: Arc<CompiledOptions>,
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
        let found = match self.find_destination(&question, client, &progress) {
            Ok(Some(found)) => found,
            Ok(None) => return self.forward_or_refuse(question, compiled, via, client, started_at),
            Err(missing) => {
                return self.wait_for_data(question, compiled, source, missing, progress);
            }
        };
        let Some(query) = question.queries.first() else {
            return QueryOutcome::NoReply;
        };
        let owner = query.name().to_lowercase();
        let builder = ResponseBuilder {
            options: &compiled.options,
            owner: &owner,
            qtype: query.query_type(),
            domain: &compiled.primary_domain,
            peer: None,
            max_records: ANSWERS_MAX,
            wall: self.clock.wall(),
            order,
        };
        let address = LookupResult::Virtual(found.address.into(), found.service);
        let mut sections = builder.sections(address, rng);
        // Remove the SOA record of weft's domain, which does not apply to an external name.
        sections.authorities.clear();
        self.respond(&question, &compiled, sections, via)
    }

    /// Finds the service that represents the queried host. Returns `Ok(None)` if the query should be forwarded to the
    /// recursors. The error contains the data that must be fetched first.
    fn find_destination(
        &self,
        question: &Message,
        client: IpAddr,
        progress: &QueryProgress,
    ) -> Result<Option<FoundDestination>, MissingData> {
        let query = question.queries.first();
        let query = query.filter(|query| ADDRESS_TYPES.contains(&query.query_type()));
        let Some(query) = query else { return Ok(None) };
        let topic = ViewTopic::Destinations;
        let state = match self.view.read_topic(&topic) {
            CatalogViewState::Ready { state, .. } => {
                self.destinations_unavailable.store(false, Relaxed);
                state
            }
            CatalogViewState::Unknown => {
                let has_waited = progress.views > 0 || self.destinations_unavailable.load(Relaxed);
                if !has_waited && self.waiting.available_permits() > 0 {
                    return Err(MissingData::View(topic));
                }
                self.destinations_unavailable.store(true, Relaxed);
                return Ok(None);
            }
        };
        let trace = ReadTrace::off();
        let host = name::text(&query.name().to_lowercase());
        let found = state.read(&trace).destination_of_host(&host).rows;
        let Some((service, address)) = found.and_then(|one| Some((one.service, one.address?)))
        else {
            return Ok(None);
        };
        let permissions = self.permissions(&QueriedName::Foreign, &state, client, progress);
        let (reader, _) = permissions.map_err(MissingData::Token)?;
        let found = reader.can_read_service(service).then(|| FoundDestination {
            service: service.to_owned(),
            address,
        });
        Ok(found)
    }
}
