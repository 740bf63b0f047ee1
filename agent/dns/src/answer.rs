//! Builds DNS records from the result of a catalog lookup.
//!
//! Covers the records of each query type (including SOA and NS), TTLs, record order and additional records. Truncation
//! to the size limit of the transport is done by the `message` module.

use std::net::IpAddr;
use std::time::Duration;

use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{Node, Service, ServiceAddress};

use super::lookup::{InstanceOrigin, LookupResult, SelectedInstances, WeightedInstance};
use super::metrics::EmptyResponseCause;
use super::options::DnsOptions;
use super::shuffle::{InstanceOrder, RegisteredAddress, SeenValues, arrange};

/// Maximum number of records to create. An address record takes 16 bytes, so no more than this fit into a message of
/// 65,535 bytes.
pub(crate) const ANSWERS_MAX: usize = 4_096;

/// The sections of a response, before truncation.
#[derive(Debug, Default)]
pub(crate) struct ResponseSections {
    pub(crate) answers: Vec<Record>,
    pub(crate) authorities: Vec<Record>,
    pub(crate) additionals: Vec<Record>,
    pub(crate) exists: bool,
    /// Whether the response depends on the client's address.
    pub(crate) depends_on_client: bool,
    /// Whether more records exist than were created.
    pub(crate) has_more: bool,
    /// Deduplicated alias targets for which addresses must still be added to the response.
    pub(crate) aliases: Vec<Name>,
    /// Upper limit for the TTL of records that recursors return for aliases.
    pub(crate) alias_ttl: Option<Duration>,
    /// Reason why the response has no records of the requested type. `None` if it has such records.
    pub(crate) empty_cause: Option<EmptyResponseCause>,
    /// Number of distinct record orderings that [`ResponseBuilder::order`] selects from, or `None` if unknown.
    pub(crate) orders: Option<usize>,
}

/// Builds the response sections for a single query.
pub(crate) struct ResponseBuilder<'a> {
    pub(crate) options: &'a DnsOptions,
    /// The queried name in lower case. Used as the owner name of the records.
    pub(crate) owner: &'a Name,
    pub(crate) qtype: RecordType,
    /// The domain that contains the queried name, either `domain` or `alt_domain`.
    pub(crate) domain: &'a str,
    /// The peer cluster that the nodes in the response belong to, or `None` for the local cluster.
    pub(crate) peer: Option<&'a str>,
    /// Number of service records to create. This is one more than can be sent, so that truncation can be detected.
    pub(crate) max_records: usize,
    pub(crate) wall: UnixMillis,
    /// Random number that [`arrange`] uses to select the order of the instances.
    pub(crate) order: usize,
}

impl ResponseBuilder<'_> {
    /// Builds the sections for a lookup's result.
    pub(crate) fn sections(
        &self,
        found: LookupResult<'_>,
        rng: &mut impl rand::Rng,
    ) -> ResponseSections {
        let foreign = matches!(found, LookupResult::Foreign);
        let mut out = ResponseSections {
            exists: true,
            ..ResponseSections::default()
        };
        match found {
            LookupResult::NoName(cause) => {
                out.exists = false;
                out.empty_cause = Some(cause);
                out.orders = Some(1);
            }
            LookupResult::Foreign => out.empty_cause = Some(EmptyResponseCause::Foreign),
            LookupResult::Apex(servers) => self.apex(&servers, &mut out),
            LookupResult::Node(node) => self.node(node, &mut out),
            LookupResult::Instances(mut serving) => {
                out.orders = arrange(&mut serving, self.order);
                let shuffle_rng = out.orders.is_none().then_some(rng);
                self.service(InstanceOrder::new(serving, shuffle_rng), None, &mut out);
            }
            LookupResult::Mesh(serving, service) => {
                let ttl = self.options.service_ttl.of(&service);
                self.service(InstanceOrder::shuffled(serving, rng), Some(ttl), &mut out);
            }
            LookupResult::Query(SelectedInstances {
                serving,
                ttl,
                ordered,
                for_client,
            }) => {
                out.depends_on_client = for_client;
                let shuffle_rng = (!ordered).then_some(rng);
                self.service(InstanceOrder::new(serving, shuffle_rng), ttl, &mut out);
            }
            LookupResult::Address(ip) => out.answers.extend(
                self.matches_query_type(ip)
                    .then(|| self.record(self.owner.clone(), self.options.node_ttl, address(ip))),
            ),
            LookupResult::Virtual(ip, service) => {
                let ttl = self.options.service_ttl.of(&service);
                let record = || self.record(self.owner.clone(), ttl, address(ip));
                out.answers.extend(self.matches_query_type(ip).then(record));
            }
            LookupResult::Texts(values) if self.qtype == RecordType::TXT => {
                out.answers.extend(values.into_iter().filter_map(|value| {
                    let text = RData::TXT(character_strings(value)?);
                    Some(self.record(self.owner.clone(), Duration::ZERO, text))
                }));
            }
            LookupResult::Names(names) => self.pointers(&names, &mut out),
            LookupResult::EmptyNonTerminal | LookupResult::Texts(_) => {}
        }
        if out.answers.is_empty() && !foreign {
            out.empty_cause
                .get_or_insert(EmptyResponseCause::NoSuchType);
            out.authorities.extend(self.soa());
        }
        out
    }

    fn apex(&self, servers: &[&std::sync::Arc<Node>], out: &mut ResponseSections) {
        let any = self.qtype == RecordType::ANY;
        if any || self.qtype == RecordType::SOA {
            out.answers.extend(self.soa());
        }
        let name_servers = self.name_servers(servers);
        match self.qtype {
            RecordType::NS => out.answers.extend(name_servers),
            RecordType::SOA | RecordType::ANY => out.authorities.extend(name_servers),
            _ => return,
        }
        for node in servers {
            if let (Some(target), Ok(ip)) = (
                self.node_name(&node.name, self.origin()),
                node.address.parse(),
            ) {
                out.additionals
                    .push(self.record(target, self.options.node_ttl, address(ip)));
            }
        }
    }

    fn name_servers(&self, servers: &[&std::sync::Arc<Node>]) -> Vec<Record> {
        let Some(zone) = self.zone() else {
            return Vec::new();
        };
        let targets = servers
            .iter()
            .filter_map(|node| self.node_name(&node.name, self.origin()));
        targets
            .map(|target| self.record(zone.clone(), self.options.node_ttl, RData::NS(NS(target))))
            .collect()
    }

    fn node(&self, node: &Node, out: &mut ResponseSections) {
        let ttl = self.options.node_ttl;
        out.answers.extend(self.address_record(
            RegisteredAddress::of(node_address(node, self.origin())),
            ttl,
        ));
        self.collect_alias_targets(out);
        let meta = self.meta(self.owner, node, ttl);
        match self.qtype {
            RecordType::TXT | RecordType::ANY => out.answers.extend(meta),
            RecordType::A | RecordType::AAAA if self.options.node_meta_txt => {
                out.additionals.extend(meta)
            }
            _ => {}
        }
    }

    fn service<'s>(
        &self,
        order: impl Iterator<Item = WeightedInstance<'s>>,
        ttl: Option<Duration>,
        out: &mut ResponseSections,
    ) {
        let mut order = order.peekable();
        let by_name = |one: &WeightedInstance<'_>| self.options.service_ttl.of(&one.service.name);
        let ttl = ttl
            .or_else(|| order.peek().map(by_name))
            .unwrap_or_default();
        if self.qtype == RecordType::SRV {
            self.add_srv_records(order, ttl, out);
        } else {
            self.add_address_records(order, ttl, out);
        }
        out.alias_ttl = Some(ttl);
    }

    /// Adds SRV records. Additional records are added only once per target.
    fn add_srv_records<'s>(
        &self,
        order: impl Iterator<Item = WeightedInstance<'s>>,
        ttl: Duration,
        out: &mut ResponseSections,
    ) {
        let mut seen = SeenValues::default();
        let mut extras = SeenValues::default();
        for one in order {
            if out.answers.len() >= self.max_records {
                out.has_more = true;
                break;
            }
            // Nodes in different datacenters can have the same name.
            let target = (srv_target_text(&one), one.origin);
            if seen.insert((target, one.port, one.weight)) {
                self.srv(&one, ttl, extras.insert(target), out);
            }
        }
    }

    /// Adds the service records for all query types except SRV.
    fn add_address_records<'s>(
        &self,
        order: impl Iterator<Item = WeightedInstance<'s>>,
        ttl: Duration,
        out: &mut ResponseSections,
    ) {
        let limit = match self.options.a_record_limit {
            0 => usize::MAX,
            limit => limit,
        };
        let mut seen = SeenValues::default();
        let mut alias = None;
        for one in order {
            if out.answers.len() >= limit.min(self.max_records) {
                out.has_more = self.max_records < limit;
                break;
            }
            // Instances with the same address produce a single record.
            let registered = self.registered_address(&one);
            if seen.insert(registered.text) {
                // A CNAME cannot coexist with other records for the same name (RFC 1034 §3.6.2), so an alias is used
                // only if no instance has an IP address.
                match self.address_record(registered, ttl) {
                    Some(record) if registered.ip.is_some() => out.answers.push(record),
                    record => alias = alias.or(record),
                }
            }
            if self.qtype == RecordType::TXT {
                out.answers.extend(self.meta(self.owner, one.node, ttl));
            }
        }
        if let Some(alias) = alias.filter(|_| out.answers.is_empty()) {
            out.answers.push(alias);
            self.collect_alias_targets(out);
        }
        out.answers.truncate(limit);
    }

    /// Copies the CNAME targets of the answer section to `out.aliases`, if the query is for addresses.
    fn collect_alias_targets(&self, out: &mut ResponseSections) {
        if !self.wants_addresses() {
            return;
        }
        let aliases = out.answers.iter().filter_map(|answer| match &answer.data {
            RData::CNAME(alias) => Some(alias.0.clone()),
            _ => None,
        });
        out.aliases = aliases.collect();
    }

    fn wants_addresses(&self) -> bool {
        matches!(
            self.qtype,
            RecordType::A | RecordType::AAAA | RecordType::ANY
        )
    }

    /// Returns the catalog of the queried name.
    fn origin(&self) -> InstanceOrigin<'_> {
        InstanceOrigin {
            datacenter: &self.options.datacenter,
            peer: self.peer,
            uses_wan_addresses: self.options.uses_wan_addresses,
        }
    }

    /// Returns the registered address of an instance. If its IP version does not match the query type, returns the
    /// tagged address of the matching version instead, if there is one.
    fn registered_address<'s>(&self, one: &WeightedInstance<'s>) -> RegisteredAddress<'s> {
        let node = one.node;
        let service = one.service;
        let on_node = service.address.is_empty();
        let origin = one.origin.copied().unwrap_or(self.origin());
        let wan = wan_address(service, origin)
            .map(|wan| wan.address.as_str())
            .filter(|address| !address.is_empty());
        let own = RegisteredAddress::of(wan.unwrap_or(if on_node {
            node_address(node, origin)
        } else {
            &service.address
        }));
        let tag = match (self.qtype, origin.uses_wan_addresses) {
            (RecordType::A, false) => "lan_ipv4",
            (RecordType::AAAA, false) => "lan_ipv6",
            (RecordType::A, true) => "wan_ipv4",
            (RecordType::AAAA, true) => "wan_ipv6",
            _ => return own,
        };
        if own.ip.is_none_or(|ip| self.matches_query_type(ip)) {
            return own;
        }
        let tagged = if on_node {
            node.tagged_addresses.get(tag)
        } else {
            let tagged = service.tagged_addresses.get(tag);
            tagged.map(|tagged| &tagged.address)
        };
        tagged.map_or(own, |text| RegisteredAddress::of(text))
    }

    /// Adds the SRV record of an instance. If `extras` is true, also adds the target's address and metadata to the
    /// additional section.
    fn srv(
        &self,
        one: &WeightedInstance<'_>,
        ttl: Duration,
        extras: bool,
        out: &mut ResponseSections,
    ) {
        let origin = one.origin.copied().unwrap_or(self.origin());
        let wan = wan_address(one.service, origin);
        let own = !one.service.address.is_empty() || wan.is_some_and(|wan| !wan.address.is_empty());
        let port = wan
            .and_then(|wan| u16::try_from(wan.port).ok())
            .filter(|port| *port != 0)
            .unwrap_or(one.port);
        let RegisteredAddress { text, ip } = self.registered_address(one);
        // An SRV target must not be an alias (RFC 2782), so a host name is used as the target itself.
        let target = match (ip, own) {
            (Some(ip), true) => self.address_name(ip, origin),
            (Some(_), false) => self.node_name(&one.node.name, origin),
            (None, _) => wire_name(text).map(fqdn),
        };
        // Omit a name that cannot be encoded, instead of failing the whole response.
        let Some(target) = target else { return };
        let record = self.record(
            self.owner.clone(),
            ttl,
            RData::SRV(SRV::new(1, one.weight, port, target.clone())),
        );
        out.answers.push(record);
        if !extras {
            return;
        }
        let about = match ip {
            Some(ip) => {
                out.additionals
                    .push(self.record(target.clone(), ttl, address(ip)));
                Some(target)
            }
            None => {
                out.aliases.push(target);
                // Attach the node metadata to the node's name, because the target is a name in an external domain.
                self.node_name(&one.node.name, origin)
            }
        };
        if let Some(about) = about.filter(|_| self.options.node_meta_txt) {
            out.additionals.extend(self.meta(&about, one.node, ttl));
        }
    }

    fn pointers(&self, names: &[String], out: &mut ResponseSections) {
        if matches!(self.qtype, RecordType::PTR | RecordType::ANY) {
            out.has_more = names.len() > ANSWERS_MAX;
            let targets = names
                .iter()
                .take(ANSWERS_MAX)
                .filter_map(|name| wire_name(name));
            out.answers.extend(targets.map(|name| {
                self.record(self.owner.clone(), Duration::ZERO, RData::PTR(PTR(name)))
            }));
        }
    }

    /// Builds an A, AAAA or CNAME record for a registered address. Returns `None` if the address does not match the
    /// query type.
    fn address_record(&self, registered: RegisteredAddress<'_>, ttl: Duration) -> Option<Record> {
        let data = match registered.ip {
            Some(ip) => self.matches_query_type(ip).then(|| address(ip)),
            None if self.wants_addresses() || self.qtype == RecordType::CNAME => {
                wire_name(registered.text).map(|target| RData::CNAME(CNAME(fqdn(target))))
            }
            None => None,
        };
        data.map(|data| self.record(self.owner.clone(), ttl, data))
    }

    fn matches_query_type(&self, ip: IpAddr) -> bool {
        match self.qtype {
            RecordType::ANY => true,
            RecordType::A => ip.is_ipv4(),
            RecordType::AAAA => ip.is_ipv6(),
            _ => false,
        }
    }

    fn meta(&self, owner: &Name, node: &Node, ttl: Duration) -> Vec<Record> {
        let text = |(key, value): (&String, &String)| {
            if key.to_ascii_lowercase().starts_with("rfc1035-") {
                value.clone()
            } else {
                format!("{key}={value}")
            }
        };
        node.meta
            .iter()
            .filter_map(|pair| character_strings(&text(pair)))
            .map(|strings| self.record(owner.clone(), ttl, RData::TXT(strings)))
            .collect()
    }

    pub(crate) fn soa(&self) -> Option<Record> {
        let zone = self.zone()?;
        let soa = self.options.soa;
        let in_zone = |label: &str| zone.prepend_label(label).ok();
        let serial = u32::try_from(self.wall.get() / 1000).unwrap_or(u32::MAX);
        let data = SOA::new(
            in_zone("ns")?,
            in_zone("hostmaster")?,
            serial,
            soa.refresh,
            soa.retry,
            soa.expire,
            soa.min_ttl,
        );
        Some(self.record(
            zone,
            Duration::from_secs(soa.min_ttl.into()),
            RData::SOA(data),
        ))
    }

    fn zone(&self) -> Option<Name> {
        wire_name(self.domain).map(fqdn)
    }

    fn node_name(&self, node: &str, origin: InstanceOrigin<'_>) -> Option<Name> {
        match origin.peer {
            Some(peer) => self.name_in_domain(&[node, "node", peer, "peer"]),
            None => self.name_in_domain(&[node, "node", origin.datacenter]),
        }
    }

    fn address_name(&self, ip: IpAddr, origin: InstanceOrigin<'_>) -> Option<Name> {
        let hex = match ip {
            IpAddr::V4(v4) => format!("{:08x}", u32::from(v4)),
            IpAddr::V6(v6) => format!("{:032x}", u128::from(v6)),
        };
        self.name_in_domain(&[&hex, "addr", origin.datacenter])
    }

    fn name_in_domain(&self, labels: &[&str]) -> Option<Name> {
        wire_name(&format!("{}.{}.", labels.join("."), self.domain))
    }

    fn record(&self, owner: Name, ttl: Duration, data: RData) -> Record {
        Record::from_rdata(
            owner,
            u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX),
            data,
        )
    }
}

fn node_address<'s>(node: &'s Node, origin: InstanceOrigin<'_>) -> &'s str {
    let wan = origin
        .uses_wan_addresses
        .then(|| node.tagged_addresses.get("wan"));
    wan.flatten()
        .filter(|address| !address.is_empty())
        .unwrap_or(&node.address)
}

fn wan_address<'s>(service: &'s Service, origin: InstanceOrigin<'_>) -> Option<&'s ServiceAddress> {
    let wan = origin
        .uses_wan_addresses
        .then(|| service.tagged_addresses.get("wan"));
    wan.flatten()
}

/// Splits `text` into character-strings of at most 255 bytes each (RFC 1035 §3.3). Empty input yields one empty string.
///
/// The split is done on bytes, so a multi-byte character may span two strings. Concatenating the strings restores the
/// input. Returns `None` if the text exceeds the 64 KiB of a record, which validated metadata never does.
fn character_strings(text: &str) -> Option<TXT> {
    let mut pieces: Vec<&[u8]> = text.as_bytes().chunks(255).collect();
    if pieces.is_empty() {
        pieces.push(b"");
    }
    TXT::try_new(pieces.into_iter()).ok()
}

/// Returns the string that the SRV target is derived from: the service address if set, and the node name otherwise.
fn srv_target_text<'s>(one: &WeightedInstance<'s>) -> &'s str {
    if one.service.address.is_empty() {
        &one.node.name
    } else {
        &one.service.address
    }
}

/// Parses a domain name, returning `None` if it is invalid. ASCII input skips the slower IDNA conversion.
fn wire_name(text: &str) -> Option<Name> {
    // A node may have no address yet. Reject the empty string, which would be parsed as the root name.
    if text.is_empty() {
        None
    } else if text.is_ascii() {
        Name::from_ascii(text).ok()
    } else {
        Name::from_utf8(text).ok()
    }
}

fn address(ip: IpAddr) -> RData {
    match ip {
        IpAddr::V4(v4) => RData::A(A(v4)),
        IpAddr::V6(v6) => RData::AAAA(AAAA(v6)),
    }
}

fn fqdn(mut name: Name) -> Name {
    name.set_fqdn(true);
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_created_answers_is_limited_to_message_capacity() {
        let options = DnsOptions::for_tests();
        let owner = Name::from_ascii("web.service.consul.").unwrap();
        let query = |qtype, most| ResponseBuilder {
            options: &options,
            owner: &owner,
            qtype,
            domain: "consul",
            peer: None,
            max_records: most,
            wall: UnixMillis(0),
            order: 0,
        };
        let node = std::sync::Arc::new(Node::default());
        let service = |n: usize| {
            std::sync::Arc::new(weft_proto::v1::Service {
                name: "web".to_owned(),
                address: std::net::Ipv4Addr::from(u32::try_from(n).unwrap()).to_string(),
                ..Default::default()
            })
        };
        for (count, most, more) in [
            (ANSWERS_MAX, ANSWERS_MAX, false),
            (ANSWERS_MAX + 1, ANSWERS_MAX, true),
            (20_000, ANSWERS_MAX, true),
            (10, 4, true),
            (4, 4, false),
        ] {
            let services: Vec<_> = (0..count).map(service).collect();
            let serving = |service| WeightedInstance {
                node: &node,
                service,
                weight: 1,
                port: 80,
                origin: None,
            };
            let names: Vec<String> = (0..count).map(|n| format!("n{n}.node.consul.")).collect();
            let mut rng = <rand::rngs::SmallRng as rand::SeedableRng>::seed_from_u64(7);
            for (found, qtype) in [
                (
                    LookupResult::Instances(services.iter().map(serving).collect()),
                    RecordType::A,
                ),
                (
                    LookupResult::Instances(services.iter().map(serving).collect()),
                    RecordType::SRV,
                ),
                (LookupResult::Names(names), RecordType::PTR),
            ] {
                // `max_records` does not apply to reverse lookups, which have few names and are limited only by the
                // message size.
                let most = if qtype == RecordType::PTR {
                    count.min(ANSWERS_MAX)
                } else {
                    most
                };
                let more = more && count > most;
                let out = query(qtype, most).sections(found, &mut rng);
                assert_eq!((out.answers.len(), out.has_more), (most, more), "{qtype}");
                assert!(out.additionals.len() <= most);
            }
        }
    }

    #[test]
    fn txt_value_is_split_into_character_strings_without_loss() {
        for text in ["", "a", &"ä".repeat(300), &format!("k={}", "ö".repeat(255))] {
            let txt = character_strings(text).unwrap();
            let pieces = &txt.txt_data;
            assert!(!pieces.is_empty() && pieces.iter().all(|piece| piece.len() <= 255));
            assert_eq!(pieces.concat(), text.as_bytes());
            let record = Record::from_rdata(Name::root(), 0, RData::TXT(txt));
            let mut message = hickory_proto::op::Message::query();
            message.answers.push(record);
            message.to_vec().unwrap();
        }
    }
}
