//! Names in other domains. Some belong to a service that stands for hosts outside the mesh (`Destination` in its
//! `service-defaults`): clients get the service's virtual address, so that their calls go through the mesh.
//!
//! Owns: which queries are answered that way. All others are forwarded to recursors, as are these while this agent does
//! not know the services.
//! Never: delays queries again and again while no server can be reached.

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

/// Record types from which clients learn an address. `HTTPS` and `SVCB` records can contain one, too.
const ADDRESS_TYPES: [RecordType; 5] = [
    RecordType::A,
    RecordType::AAAA,
    RecordType::ANY,
    RecordType::HTTPS,
    RecordType::SVCB,
];

/// A service that stands for the host in question.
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
            begun,
            order,
        } = source;
        let found = match self.find_destination(&question, client, &progress) {
            Ok(Some(found)) => found,
            Ok(None) => return self.forward_or_refuse(question, compiled, via, client, begun),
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
        // The SOA record of weft's domain says nothing about a name in another one.
        sections.authorities.clear();
        self.respond(&question, &compiled, sections, via)
    }

    /// The service that stands for the host in the question; `None`: recursors answer. The error is what this agent must
    /// receive first.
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
                self.lacks_destinations.store(false, Relaxed);
                state
            }
            CatalogViewState::Unknown => {
                let has_waited = progress.views > 0 || self.lacks_destinations.load(Relaxed);
                if !has_waited && self.waiting.available_permits() > 0 {
                    return Err(MissingData::View(topic));
                }
                self.lacks_destinations.store(true, Relaxed);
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
        let found = reader.shows_service(service).then(|| FoundDestination {
            service: service.to_owned(),
            address,
        });
        Ok(found)
    }
}
