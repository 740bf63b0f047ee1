//! Decodes queries and encodes responses, including flags, EDNS and truncation.
//!
//! [`encode`] drops records from a response that exceeds the limit of its transport:
//!
//! * TCP: 65,535 bytes.
//! * UDP: 512 bytes and `udp_answer_limit` answers.
//! * UDP with EDNS: the payload size advertised by the client, capped at 4,096 bytes for public client addresses and at
//!   65,507 bytes for other addresses.
//!
//! A recursor's response that is too large for UDP is replaced by an empty response with the TC flag set (see
//! [`response_for_client`]).
//!
//! See RFC 1035 §4 and RFC 6891.

mod writer;

use std::collections::HashMap;
use std::mem::take;
use std::net::IpAddr;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::{ClientSubnet, EdnsCode, EdnsOption};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

use super::answer::{ANSWERS_MAX, ResponseSections};

/// Largest UDP response without EDNS (RFC 1035 §2.3.4).
const UDP_WITHOUT_EDNS_MAX_BYTES: usize = 512;
const MESSAGE_MAX_BYTES: usize = 65_535;
/// Largest UDP payload over IPv4: 65,535 bytes minus the IP header (20 bytes) and the UDP header (8 bytes). Larger
/// responses cannot be sent, even if the client advertises a larger size.
const UDP_PRIVATE_MAX_BYTES: usize = 65_507;
/// Largest UDP response sent to a public address.
///
/// Limits amplification attacks, in which a 60-byte query with a forged source address directs a 64 KiB response at a
/// victim. Resolvers request at most 4,096 bytes by default (RFC 6891 §6.2.5) and use TCP for larger responses. The
/// limit does not apply to private addresses, because internal load balancers request all instances at once.
const UDP_PUBLIC_MAX_BYTES: usize = 4_096;

/// The TC flag in the third byte of a message (RFC 1035 §4.1.1).
const TC_BIT: u8 = 0x02;

/// Transport of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DnsTransport {
    /// `near` is true if the client's address is not public.
    Udp {
        near: bool,
    },
    Tcp,
}

impl DnsTransport {
    pub(crate) fn is_udp(self) -> bool {
        self != Self::Tcp
    }

    /// Returns the maximum response size, given the EDNS payload size advertised in the query.
    fn max_bytes(self, edns: Option<u16>) -> usize {
        match (self, edns) {
            (Self::Tcp, _) => MESSAGE_MAX_BYTES,
            (Self::Udp { .. }, None) => UDP_WITHOUT_EDNS_MAX_BYTES,
            (Self::Udp { near }, Some(offered)) => {
                let most = if near {
                    UDP_PRIVATE_MAX_BYTES
                } else {
                    UDP_PUBLIC_MAX_BYTES
                };
                usize::from(offered).clamp(UDP_WITHOUT_EDNS_MAX_BYTES, most)
            }
        }
    }
}

/// A received packet, after decoding.
pub(crate) enum DecodedPacket {
    /// A query to answer.
    Question(Box<Message>),
    /// A rejected query. `bytes` is the encoded error response.
    Refused {
        bytes: Vec<u8>,
        rcode: &'static str,
        reason: &'static str,
    },
    /// A packet that is not a query, with a reason ID. No response is sent, because two servers could otherwise respond
    /// to each other forever.
    Ignored(&'static str),
}

/// Decodes a packet. Never panics, whatever the packet contains.
pub(crate) fn receive(packet: &[u8]) -> DecodedPacket {
    const HEADER_BYTES: usize = 12;
    if packet.len() < HEADER_BYTES {
        return DecodedPacket::Ignored("dns.short_packet");
    }
    if packet[2] & 0x80 != 0 {
        return DecodedPacket::Ignored("dns.not_a_question");
    }
    let id = u16::from_be_bytes([packet[0], packet[1]]);
    let Ok(message) = Message::from_vec(packet) else {
        let opcode = OpCode::from_u8((packet[2] >> 3) & 0x0f);
        let reply = Message::error_msg(id, opcode, ResponseCode::FormErr);
        return refused(&reply, "formerr", "dns.unreadable");
    };
    let Some((code, rcode, reason)) = refusal(&message) else {
        return DecodedPacket::Question(Box::new(message));
    };
    let mut reply = reply_to(&message, code, false, false);
    reply.metadata.op_code = message.metadata.op_code;
    refused(&reply, rcode, reason)
}

/// Checks whether a well-formed query must be rejected. If so, returns the response code, its metrics label and the
/// reason ID.
fn refusal(message: &Message) -> Option<(ResponseCode, &'static str, &'static str)> {
    if message.metadata.op_code != OpCode::Query {
        return Some((ResponseCode::NotImp, "notimp", "dns.opcode"));
    }
    let Some(query) = message.queries.first() else {
        return Some((ResponseCode::Refused, "refused", "dns.no_question"));
    };
    // Refuse unknown EDNS versions, as RFC 6891 §6.1.3 requires.
    if message.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
        return Some((ResponseCode::BADVERS, "badvers", "dns.edns_version"));
    }
    if matches!(query.query_type(), RecordType::AXFR | RecordType::IXFR) {
        return Some((ResponseCode::NotImp, "notimp", "dns.transfer"));
    }
    if !matches!(query.query_class(), DNSClass::IN | DNSClass::ANY) {
        return Some((ResponseCode::Refused, "refused", "dns.class"));
    }
    None
}

fn refused(reply: &Message, rcode: &'static str, reason: &'static str) -> DecodedPacket {
    match reply.to_vec() {
        Ok(bytes) => DecodedPacket::Refused {
            bytes,
            rcode,
            reason,
        },
        Err(_) => DecodedPacket::Ignored(reason),
    }
}

/// Encodes a response without records, such as SERVFAIL. The response uses EDNS if the query does.
pub(crate) fn without_records(
    question: &Message,
    code: ResponseCode,
    style: ResponseStyle,
) -> Option<Vec<u8>> {
    let reply = reply_to(question, code, false, style.recursion);
    writer::write(&reply, style.compress, MESSAGE_MAX_BYTES)
}

/// Encodes the query to forward to a recursor.
///
/// Preserves the letter case of the name, the flags, the EDNS payload size and the EDNS client subnet. Other EDNS
/// options, such as cookies, are dropped because they apply only between the client and this server.
pub(crate) fn query_for_recursor(question: &Message) -> Option<Vec<u8>> {
    let mut out = Message::new(0, MessageType::Query, OpCode::Query);
    out.metadata.recursion_desired = question.metadata.recursion_desired;
    out.metadata.checking_disabled = question.metadata.checking_disabled;
    out.metadata.authentic_data = question.metadata.authentic_data;
    out.queries = question.queries.iter().take(1).map(echo).collect();
    out.edns = question.edns.as_ref().map(|query_edns| {
        let most = u16::try_from(UDP_PUBLIC_MAX_BYTES).unwrap_or(u16::MAX);
        let mut edns = Edns::new();
        edns.set_max_payload(query_edns.max_payload().clamp(512, most));
        edns.set_version(0);
        edns.set_dnssec_ok(query_edns.flags().dnssec_ok);
        if let Some(subnet) = query_edns.option(EdnsCode::Subnet) {
            edns.options_mut().insert(subnet.clone());
        }
        edns
    });
    out.to_vec().ok()
}

/// Prepares a recursor's response for the client by replacing the message ID.
///
/// A response that is too large for UDP is replaced by an empty response with the TC flag set. The returned `bool` is
/// true in that case.
pub(crate) fn response_for_client(
    question: &Message,
    mut answer: Vec<u8>,
    via: DnsTransport,
) -> Option<(Vec<u8>, bool)> {
    let max_bytes = via.max_bytes(question.edns.as_ref().map(Edns::max_payload));
    if answer.len() <= max_bytes {
        answer
            .get_mut(..2)?
            .copy_from_slice(&question.metadata.id.to_be_bytes());
        return Some((answer, false));
    }
    let mut reply = reply_to(question, ResponseCode::NoError, false, true);
    reply.metadata.truncation = true;
    reply.to_vec().ok().map(|bytes| (bytes, true))
}

fn reply_to(
    question: &Message,
    code: ResponseCode,
    authoritative: bool,
    recursion: bool,
) -> Message {
    let mut reply = Message::new(question.metadata.id, MessageType::Response, OpCode::Query);
    reply.metadata.recursion_desired = question.metadata.recursion_desired;
    reply.metadata.recursion_available = recursion;
    reply.metadata.authoritative = authoritative;
    reply.metadata.response_code = code;
    // Only the first question is answered. Echo it unchanged, including its letter case.
    reply.queries = question.queries.iter().take(1).map(echo).collect();
    reply.edns = question.edns.as_ref().map(|query_edns| {
        let mut edns = Edns::new();
        edns.set_max_payload(query_edns.max_payload().max(512));
        edns.set_version(0);
        // Default to scope 0, because most responses do not depend on the client's address (RFC 7871 §7.2.1).
        set_scope(&mut edns, query_edns, false);
        edns
    });
    reply
}

/// Echoes the query's client subnet option in `edns`. The scope is the source prefix length if the response is
/// client-specific (`for_client`), and 0 otherwise.
fn set_scope(edns: &mut Edns, query_edns: &Edns, for_client: bool) {
    if let Some(EdnsOption::Subnet(subnet)) = query_edns.option(EdnsCode::Subnet) {
        let prefix = subnet.source_prefix();
        let scope = if for_client { prefix } else { 0 };
        let echo = ClientSubnet::new(subnet.addr(), prefix, scope);
        edns.options_mut().remove(EdnsCode::Subnet);
        edns.options_mut().insert(EdnsOption::Subnet(echo));
    }
}

/// Returns the address in the query's EDNS client subnet option, which resolvers send on behalf of their clients. Falls
/// back to the source address.
pub(crate) fn client_address(question: &Message, from: IpAddr) -> IpAddr {
    let edns = question.edns.as_ref();
    match edns.and_then(|edns| edns.option(EdnsCode::Subnet)) {
        Some(EdnsOption::Subnet(subnet)) if subnet.source_prefix() > 0 => subnet.addr(),
        _ => from,
    }
}

fn echo(query: &Query) -> Query {
    query.clone()
}

/// Options for encoding responses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseStyle {
    /// Maximum number of records in a UDP response of 512 bytes.
    pub(crate) answer_limit: usize,
    /// Whether truncated responses have the TC flag.
    pub(crate) set_tc: bool,
    /// Whether repeated names are compressed.
    pub(crate) compress: bool,
    /// Whether recursors are configured; sets the RA flag.
    pub(crate) recursion: bool,
}

impl ResponseStyle {
    /// Returns the maximum number of answers in a response, or `None` if only the size in bytes is limited.
    fn limit(self, via: DnsTransport, max_bytes: usize) -> Option<usize> {
        (via.is_udp() && max_bytes == UDP_WITHOUT_EDNS_MAX_BYTES).then(|| self.answer_limit.max(1))
    }
}

/// Returns the number of records to create for a query. This is one more than can be sent, so that truncation can be
/// detected.
pub(crate) fn answer_creation_limit(
    question: &Message,
    via: DnsTransport,
    style: ResponseStyle,
) -> usize {
    let max_bytes = via.max_bytes(question.edns.as_ref().map(Edns::max_payload));
    let most = match style.limit(via, max_bytes) {
        Some(limit) => limit,
        None => max_bytes / RECORD_MIN_BYTES,
    };
    most.saturating_add(1).min(ANSWERS_MAX)
}

/// Size of a record with one byte of data and a compressed name (RFC 1035 §4.1.3, §4.1.4).
const RECORD_MIN_BYTES: usize = 13;

/// Encodes a response, truncating it to the size limit. The returned `bool` is true if answers were dropped.
///
/// Additional TXT records are dropped first, because clients can query them separately. Next, answers are dropped from
/// the end, together with their address records. If even the first answer does not fit with its address records, all
/// additional records are dropped.
///
/// Over UDP, the TC flag is set if answers were dropped and `enable_truncate` is enabled, or if all answers were
/// dropped.
pub(crate) fn encode(
    question: &Message,
    sections: ResponseSections,
    via: DnsTransport,
    style: ResponseStyle,
) -> Option<(Vec<u8>, bool)> {
    let code = if sections.exists {
        ResponseCode::NoError
    } else {
        ResponseCode::NXDomain
    };
    let mut reply = reply_to(question, code, true, style.recursion);
    if let (true, Some(edns), Some(query_edns)) =
        (sections.depends_on_client, &mut reply.edns, &question.edns)
    {
        set_scope(edns, query_edns, true);
    }
    let max_bytes = via.max_bytes(question.edns.as_ref().map(Edns::max_payload));
    let whole = sections.answers.len();
    let more = sections.has_more;
    let limit = style
        .limit(via, max_bytes)
        .map_or(whole, |limit| limit.min(whole));
    reply.authorities = sections.authorities;
    reply.answers = sections.answers;
    reply.additionals = sections.additionals;
    // Fast path: most responses fit, which avoids matching additional records to their answers.
    let all = (limit == whole).then(|| writer::write(&reply, style.compress, max_bytes));
    let (bytes, kept) = match all.flatten() {
        Some(bytes) => (bytes, whole),
        None => {
            let answers = take(&mut reply.answers);
            let additionals = take(&mut reply.additionals);
            ResponseTruncator::new(answers, additionals, limit, style.compress)
                .encode_truncated(&mut reply, max_bytes)?
        }
    };
    if kept == whole && !more {
        return Some((bytes, false));
    }
    // If all answers were dropped, set the TC flag regardless of the configuration. Otherwise the client would conclude
    // that no records exist.
    if via.is_udp() && (style.set_tc || kept == 0) {
        return Some((with_tc(bytes), true));
    }
    Some((bytes, true))
}

/// Sets the TC flag.
fn with_tc(mut bytes: Vec<u8>) -> Vec<u8> {
    if let Some(flags) = bytes.get_mut(2) {
        *flags |= TC_BIT;
    }
    bytes
}

struct ResponseTruncator {
    answers: Vec<Record>,
    /// Additional records, each paired with the index of the first answer that refers to it. A record is dropped
    /// together with that answer. Records that no answer refers to are paired with the last answer.
    additionals: Vec<(usize, Record)>,
    compress: bool,
}

impl ResponseTruncator {
    /// Creates a truncator that keeps at most `limit` answers, regardless of their size.
    fn new(
        mut answers: Vec<Record>,
        additionals: Vec<Record>,
        limit: usize,
        compress: bool,
    ) -> Self {
        let mut first = HashMap::new();
        if !additionals.is_empty() {
            for (at, answer) in answers.iter().enumerate() {
                first.entry(additionals_owner(answer)).or_insert(at);
            }
        }
        let last = answers.len().saturating_sub(1);
        let assign = |extra: Record| {
            let at = first.get(&extra.name).copied().unwrap_or(last);
            // The target of an alias belongs to the same answer as the alias.
            if let RData::CNAME(alias) = &extra.data {
                first.entry(alias.0.clone()).or_insert(at);
            }
            (at, extra)
        };
        let mut additionals: Vec<_> = additionals.into_iter().map(assign).collect();
        if limit < answers.len() {
            answers.truncate(limit);
            additionals.retain(|(at, _)| *at < limit);
        }
        Self {
            answers,
            additionals,
            compress,
        }
    }

    /// Encodes as many answers as fit into `max_bytes`, with as many additional records as possible. Returns the number
    /// of answers. Dropped records are not restored.
    fn encode_truncated(
        &mut self,
        reply: &mut Message,
        max_bytes: usize,
    ) -> Option<(Vec<u8>, usize)> {
        let all = self.answers.len();
        if let Some(bytes) = self.encode_all(reply, max_bytes) {
            return Some((bytes, all));
        }
        self.additionals
            .retain(|(_, extra)| extra.record_type() != RecordType::TXT);
        let with_addresses = self.largest(reply, max_bytes);
        if self.additionals.is_empty() || with_addresses.as_ref().is_some_and(|(_, kept)| *kept > 0)
        {
            return with_addresses;
        }
        self.additionals.clear();
        self.largest(reply, max_bytes)
    }

    /// Encodes all records without cloning them. Returns `None` if they do not fit.
    fn encode_all(&mut self, reply: &mut Message, max_bytes: usize) -> Option<Vec<u8>> {
        reply.answers = take(&mut self.answers);
        let (places, extras): (Vec<usize>, Vec<Record>) = self.additionals.drain(..).unzip();
        reply.additionals = extras;
        let bytes = writer::write(reply, self.compress, max_bytes);
        if bytes.is_none() {
            self.answers = take(&mut reply.answers);
            let extras = take(&mut reply.additionals);
            self.additionals = places.into_iter().zip(extras).collect();
        }
        bytes
    }

    /// Finds the largest number of answers that fits, by binary search.
    fn largest(&self, reply: &mut Message, max_bytes: usize) -> Option<(Vec<u8>, usize)> {
        let mut best = None;
        let mut low = 0;
        let mut high = self.answers.len() + 1;
        while low < high {
            let keep = usize::midpoint(low, high);
            match self.encode_first(reply, keep, max_bytes) {
                Some(bytes) => {
                    best = Some((bytes, keep));
                    low = keep + 1;
                }
                None => high = keep,
            }
        }
        best
    }

    /// Encodes the first `keep` answers with their additional records; `None` if they do not fit.
    fn encode_first(&self, reply: &mut Message, keep: usize, max_bytes: usize) -> Option<Vec<u8>> {
        reply.answers.clear();
        reply.answers.extend_from_slice(&self.answers[..keep]);
        let all = keep == self.answers.len();
        let kept = self
            .additionals
            .iter()
            .filter(|(first, _)| all || *first < keep)
            .map(|(_, extra)| extra.clone());
        reply.additionals = kept.collect();
        writer::write(reply, self.compress, max_bytes)
    }
}

/// Returns the owner name of the additional records that belong to `answer`.
fn additionals_owner(answer: &Record) -> Name {
    match &answer.data {
        RData::SRV(srv) => srv.target.clone(),
        RData::NS(ns) => ns.0.clone(),
        _ => answer.name.clone(),
    }
}

#[cfg(test)]
mod tests;
