//! Resolves a DNS name to its records, using a single snapshot of the catalog.

use std::net::IpAddr;

use hickory_proto::rr::{Name, RecordType};
use rand::rngs::SmallRng;
use weft_catalog::prepared_query::TemplateRegexCache;
use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::clock::Clock;
use weft_proto::v1::PreparedQuery;

use super::CompiledOptions;
use crate::answer::{ResponseBuilder, ResponseSections};
use crate::lookup::{LookupResult, LookupRules, find};
use crate::metrics::EmptyResponseCause;
use crate::name::QueriedName;
use crate::permissions::DnsPermissions;

/// Snapshot of the catalog and the settings that is used to answer one query.
#[derive(Clone, Copy)]
pub(super) struct ZoneSnapshot<'z> {
    pub(super) compiled: &'z CompiledOptions,
    pub(super) state: &'z CatalogState,
    pub(super) expressions: &'z TemplateRegexCache,
    pub(super) client: IpAddr,
    pub(super) clock: &'z dyn Clock,
    pub(super) reader: &'z DnsPermissions<'z>,
    pub(super) query_reader: &'z DnsPermissions<'z>,
    /// See [`LookupRules::remote_query`].
    pub(super) remote_query: Option<&'z PreparedQuery>,
    pub(super) order: usize,
}

impl ZoneSnapshot<'_> {
    /// Builds the response sections for a name. Returns an error with the cause if only a recursor can resolve the
    /// name.
    pub(super) fn sections(
        &self,
        target: &QueriedName,
        builder: &ResponseBuilder<'_>,
        rng: &mut SmallRng,
    ) -> Result<ResponseSections, EmptyResponseCause> {
        let options = &self.compiled.options;
        // SOA and NS queries for any name in a domain are answered with the records of the domain itself.
        let apex = matches!(builder.qtype, RecordType::SOA | RecordType::NS)
            && !matches!(target, QueriedName::Reverse(_) | QueriedName::Foreign);
        let target = if apex { &QueriedName::Apex } else { target };
        let rules = LookupRules {
            datacenter: &options.datacenter,
            domain: builder.domain,
            only_passing: options.only_passing,
            node: &options.node,
            client: self.client,
            expressions: self.expressions,
            reader: self.reader,
            query_reader: self.query_reader,
            remote_query: self.remote_query,
        };
        let trace = ReadTrace::off();
        let found = find(target, self.state, &rules, &trace, rng);
        match (target, found) {
            (_, LookupResult::Foreign) => Err(EmptyResponseCause::Foreign),
            (QueriedName::Reverse(_), LookupResult::NoName(cause)) => Err(cause),
            (QueriedName::Imported { peer, .. }, found) => {
                let builder = ResponseBuilder {
                    peer: Some(peer),
                    ..*builder
                };
                Ok(builder.sections(found, rng))
            }
            (_, found) => Ok(builder.sections(found, rng)),
        }
    }

    /// Creates a response builder for a query. `text` must be `owner` as a lower-case string.
    pub(super) fn response_builder<'q>(
        &'q self,
        owner: &'q Name,
        qtype: RecordType,
        text: &str,
        most: usize,
    ) -> ResponseBuilder<'q> {
        ResponseBuilder {
            options: &self.compiled.options,
            owner,
            qtype,
            domain: self.compiled.domain_of(text),
            peer: None,
            max_records: most,
            wall: self.clock.wall(),
            order: self.order,
        }
    }
}
