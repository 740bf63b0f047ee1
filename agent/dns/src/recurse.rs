//! Forwards queries for external names to recursors.
//!
//! Handles recursor order, timeouts, random IDs and source ports, TCP fallback after a truncated response, the
//! concurrency limit and loop detection. Recursor responses are never used for names in weft's domains.
//!
//! See `recursors` in Consul's "Agent configuration reference", RFC 1035 §4.2, and RFC 5452 §9 (IDs, ports and matching
//! responses to queries).

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use super::limits::{ClientPermit, ClientSemaphore, PermitRefusal};
use super::metrics::{DnsMetrics, EmptyResponseCause, RecursorOutcome};

/// Maximum number of concurrent queries to recursors. Excess queries receive SERVFAIL. Each query uses a socket and up
/// to 4 KiB of memory, for at most `dns_config.recursor_timeout` per recursor.
const CONCURRENT_QUERIES_MAX: usize = 1_024;
/// Maximum number of concurrent queries to recursors per client address.
const CONCURRENT_QUERIES_PER_CLIENT_MAX: usize = 256;
/// Maximum number of concurrent queries with the same name and type from a recursor's address. Exceeding this limit
/// indicates that the recursor forwards our queries back to us.
const LOOPING_QUERIES_MAX: usize = 32;
/// Maximum length of a chain of aliases in a recursor's response. Longer chains are mistakes or loops.
const ALIASES_MAX: usize = 16;
/// EDNS payload size advertised in queries that this server originates. Packets of this size are not fragmented on any
/// common network.
const EDNS_PAYLOAD_BYTES: u16 = 1_232;
const DATAGRAM_MAX_BYTES: usize = 4_096;

/// Order in which recursors are queried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecursorOrder {
    #[default]
    Sequential,
    /// Recursors are shuffled for each query.
    Random,
}

/// The recursors to use (`recursors`, `dns_config.recursor_strategy`, `dns_config.recursor_timeout`).
#[derive(Clone, Debug, Default)]
pub struct RecursorOptions {
    /// If empty, queries for names in other domains are refused.
    pub addresses: Vec<SocketAddr>,
    pub strategy: RecursorOrder,
    /// Timeout for each recursor.
    pub timeout: Duration,
}

/// Client that sends queries to recursors.
pub(crate) struct RecursorClient {
    permits: Arc<ClientSemaphore>,
    metrics: DnsMetrics,
    rng: Mutex<StdRng>,
    queries_by_recursor: Arc<Mutex<HashMap<QueryKey, usize>>>,
}

type QueryKey = (IpAddr, Vec<u8>);

/// Permit for one query to the recursors, released when dropped.
pub(crate) struct RecursionPermit {
    _client_permit: ClientPermit,
    _counted: Option<CountedQuery>,
}

struct CountedQuery {
    same: Arc<Mutex<HashMap<QueryKey, usize>>>,
    key: QueryKey,
}

impl Drop for CountedQuery {
    fn drop(&mut self) {
        let mut same = self.same.lock();
        if let Some(count) = same.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                same.remove(&self.key);
            }
        }
    }
}

impl RecursorClient {
    /// `rng` picks query ids and the order of recursors. It must be unpredictable: an attacker who guesses an id can
    /// forge a response (RFC 5452).
    pub(crate) fn new(metrics: DnsMetrics, rng: StdRng) -> Self {
        Self {
            permits: ClientSemaphore::new(
                CONCURRENT_QUERIES_MAX,
                CONCURRENT_QUERIES_PER_CLIENT_MAX,
            ),
            metrics,
            rng: Mutex::new(rng),
            queries_by_recursor: Arc::default(),
        }
    }

    /// Creates a client with a random number generator seeded by the operating system.
    ///
    /// # Errors
    ///
    /// Returns an error if the operating system cannot provide random numbers.
    pub(crate) fn with_entropy(metrics: DnsMetrics) -> io::Result<Self> {
        let rng = StdRng::try_from_rng(&mut rand::rngs::SysRng).map_err(io::Error::other)?;
        Ok(Self::new(metrics, rng))
    }

    /// Acquires a permit to forward a query from `client`. Fails if a concurrency limit is reached or a forwarding loop
    /// is detected.
    pub(crate) fn admit(
        &self,
        options: &RecursorOptions,
        client: IpAddr,
        question: &Message,
    ) -> Result<RecursionPermit, EmptyResponseCause> {
        let from_recursor = options
            .addresses
            .iter()
            .any(|address| address.ip().to_canonical() == client.to_canonical());
        let counted = if from_recursor {
            Some(self.count(client, question)?)
        } else {
            None
        };
        Ok(RecursionPermit {
            _client_permit: self.acquire_permit(client)?,
            _counted: counted,
        })
    }

    fn acquire_permit(&self, client: IpAddr) -> Result<ClientPermit, EmptyResponseCause> {
        self.permits.try_acquire(client).map_err(|full| match full {
            PermitRefusal::Total => EmptyResponseCause::RecursionsMax,
            PermitRefusal::PerClient => EmptyResponseCause::RecursionsOfClient,
        })
    }

    fn count(
        &self,
        client: IpAddr,
        question: &Message,
    ) -> Result<CountedQuery, EmptyResponseCause> {
        let key = (client.to_canonical(), fingerprint(question));
        let mut same = self.queries_by_recursor.lock();
        let count = same.entry(key.clone()).or_default();
        if *count >= LOOPING_QUERIES_MAX {
            return Err(EmptyResponseCause::RecursionLoop);
        }
        *count += 1;
        drop(same);
        Ok(CountedQuery {
            same: Arc::clone(&self.queries_by_recursor),
            key,
        })
    }

    /// Tries each recursor in turn and returns the first NOERROR or NXDOMAIN response.
    ///
    /// Each attempt uses a random message ID. If `tcp` is true because the client used TCP, the query is sent over TCP
    /// without trying UDP first.
    pub(crate) async fn query_recursors(
        &self,
        options: &RecursorOptions,
        packet: &[u8],
        tcp: bool,
    ) -> Result<Vec<u8>, EmptyResponseCause> {
        let mut order = options.addresses.clone();
        if options.strategy == RecursorOrder::Random {
            order.shuffle(&mut *self.rng.lock());
        }
        for address in order {
            let id: u16 = self.rng.lock().random();
            let mut packet = packet.to_vec();
            let Some(head) = packet.get_mut(..2) else {
                break;
            };
            head.copy_from_slice(&id.to_be_bytes());
            let asking = self.query_recursor(address, &packet, tcp);
            let outcome = match tokio::time::timeout(options.timeout, asking).await {
                Ok(Ok((answer, message))) if is_usable_response(&message) => {
                    self.metrics.recursor(RecursorOutcome::Answered);
                    return Ok(answer);
                }
                Ok(Ok(_)) => RecursorOutcome::Refused,
                Ok(Err(_)) => RecursorOutcome::Unreachable,
                Err(_) => RecursorOutcome::TimedOut,
            };
            self.metrics.recursor(outcome);
            tracing::debug!(peer.addr = %address, outcome = outcome.label(), "recursor returned no usable response");
        }
        Err(EmptyResponseCause::RecursorsFailed)
    }

    /// Queries one recursor. The caller sets the timeout.
    async fn query_recursor(
        &self,
        address: SocketAddr,
        packet: &[u8],
        tcp: bool,
    ) -> io::Result<(Vec<u8>, Message)> {
        if tcp {
            return query_over_tcp(address, packet).await;
        }
        let (bytes, message) = self.query_over_udp(address, packet).await?;
        if !message.metadata.truncation {
            return Ok((bytes, message));
        }
        self.metrics.recursor(RecursorOutcome::Truncated);
        // If TCP fails, return the truncated response: the client sees the TC flag and can retry.
        Ok(query_over_tcp(address, packet)
            .await
            .unwrap_or((bytes, message)))
    }

    async fn query_over_udp(
        &self,
        address: SocketAddr,
        packet: &[u8],
    ) -> io::Result<(Vec<u8>, Message)> {
        let any: IpAddr = match address {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        // Use a new socket for each query, so that the kernel picks a random source port.
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(address).await?;
        socket.send(packet).await?;
        let mut bytes = vec![0; DATAGRAM_MAX_BYTES];
        loop {
            let length = socket.recv(&mut bytes).await?;
            if let Some(message) = matching_response(packet, &bytes[..length]) {
                bytes.truncate(length);
                return Ok((bytes, message));
            }
            self.metrics.recursor(RecursorOutcome::Stray);
        }
    }

    /// Resolves an alias target on behalf of `client`. Returns the address records and any intermediate CNAME records.
    /// The result is empty if no recursor can resolve the name or no permit is available.
    pub(crate) async fn addresses(
        &self,
        options: &RecursorOptions,
        client: IpAddr,
        name: &Name,
        kind: RecordType,
    ) -> Vec<Record> {
        let found = self.find(options, client, name, kind).await;
        found.unwrap_or_else(|cause| {
            self.metrics.empty(cause);
            Vec::new()
        })
    }

    /// Like [`RecursorClient::addresses`], but returns the cause of a failure as an error.
    pub(crate) async fn find(
        &self,
        options: &RecursorOptions,
        client: IpAddr,
        name: &Name,
        kind: RecordType,
    ) -> Result<Vec<Record>, EmptyResponseCause> {
        let _permit = self.acquire_permit(client)?;
        let Ok(packet) = new_query(name, kind).to_vec() else {
            return Ok(Vec::new());
        };
        let answer = self.query_recursors(options, &packet, false).await?;
        Ok(Message::from_vec(&answer).map_or_else(
            |_| Vec::new(),
            |answer| records_for_name(answer.answers, name, kind),
        ))
    }
}

/// Builds a recursive query that originates from this server rather than from a client.
fn new_query(name: &Name, kind: RecordType) -> Message {
    let mut question = Message::new(0, MessageType::Query, OpCode::Query);
    question.metadata.recursion_desired = true;
    question.queries.push(Query::query(name.clone(), kind));
    let mut edns = Edns::new();
    edns.set_max_payload(EDNS_PAYLOAD_BYTES);
    question.edns = Some(edns);
    question
}

/// Filters `records` down to the records of `name` and its CNAME chain (RFC 1034 §3.6.2). Unrelated records in a
/// recursor's response must not reach the client.
fn records_for_name(mut records: Vec<Record>, name: &Name, kind: RecordType) -> Vec<Record> {
    let mut owners = vec![name.clone()];
    while let Some(next) = owners.last().and_then(|owner| alias_of(&records, owner)) {
        if owners.len() > ALIASES_MAX || owners.contains(&next) {
            break;
        }
        owners.push(next);
    }
    records.retain(|record| {
        [kind, RecordType::CNAME].contains(&record.record_type()) && owners.contains(&record.name)
    });
    records
}

fn alias_of(records: &[Record], owner: &Name) -> Option<Name> {
    records.iter().find_map(|record| match &record.data {
        RData::CNAME(alias) if record.name == *owner => Some(alias.0.clone()),
        _ => None,
    })
}

async fn query_over_tcp(address: SocketAddr, packet: &[u8]) -> io::Result<(Vec<u8>, Message)> {
    let mut stream = TcpStream::connect(address).await?;
    let length = u16::try_from(packet.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&length.to_be_bytes()[..], packet].concat())
        .await?;
    let length = stream.read_u16().await?;
    let mut bytes = vec![0; usize::from(length)];
    stream.read_exact(&mut bytes).await?;
    let message = matching_response(packet, &bytes)
        .ok_or_else(|| io::Error::other("the response does not match the query"))?;
    Ok((bytes, message))
}

/// Decodes `bytes` if it is a response with the same id and question as the query in `packet`.
fn matching_response(packet: &[u8], bytes: &[u8]) -> Option<Message> {
    let query = Message::from_vec(packet).ok()?;
    let response = Message::from_vec(bytes).ok()?;
    let is_match = response.metadata.id == query.metadata.id
        && response.metadata.message_type == MessageType::Response
        && (response.queries.is_empty()
            && response.metadata.response_code != ResponseCode::NoError
            || fingerprint(&response) == fingerprint(&query));
    is_match.then_some(response)
}

fn is_usable_response(answer: &Message) -> bool {
    matches!(
        answer.metadata.response_code,
        ResponseCode::NoError | ResponseCode::NXDomain
    )
}

/// Returns a comparison key made of the lower-case name, type and class of the first question.
fn fingerprint(message: &Message) -> Vec<u8> {
    message.queries.first().map_or_else(Vec::new, |query| {
        let name = query.name().to_lowercase().to_ascii();
        let kind: [u8; 2] = u16::from(query.query_type()).to_be_bytes();
        let class: [u8; 2] = u16::from(query.query_class()).to_be_bytes();
        [name.as_bytes(), &kind, &class].concat()
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use hickory_proto::rr::rdata::{A, CNAME};

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[test]
    fn records_for_unrelated_names_are_dropped() {
        let name = |text: &str| Name::from_ascii(text).unwrap();
        let record = |line: &str| {
            let (owner, data) = line.split_once(' ').unwrap();
            let data = match data.parse::<Ipv4Addr>() {
                Ok(ip) => RData::A(A(ip)),
                Err(_) => RData::CNAME(CNAME(name(data))),
            };
            Record::from_rdata(name(owner), 60, data)
        };
        let check = |lines: &[&str], kept: &[usize]| {
            let records: Vec<Record> = lines.iter().map(|line| record(line)).collect();
            let expected: Vec<Record> = kept.iter().map(|at| records[*at].clone()).collect();
            let found = records_for_name(records, &name("a.example."), RecordType::A);
            assert_eq!(found, expected, "{lines:?}");
        };
        check(&["A.example. 192.0.2.1", "b.example. 192.0.2.2"], &[0]);
        check(&["web.service.consul. 192.0.2.6"], &[]);
        check(
            &[
                "c.example. 192.0.2.1",
                "b.example. c.example.",
                "a.example. b.example.",
                "x.example. c.example.",
                "x.example. 192.0.2.6",
            ],
            &[0, 1, 2],
        );
        check(&["a.example. b.example.", "b.example. a.example."], &[0, 1]);
    }

    fn question(name: &str) -> Message {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        let name = Name::from_ascii(name).unwrap();
        message.queries.push(Query::query(name, RecordType::A));
        message
    }

    fn answer(to: &Message, code: ResponseCode, ip: [u8; 4]) -> Message {
        let mut reply = Message::new(to.metadata.id, MessageType::Response, OpCode::Query);
        reply.queries.clone_from(&to.queries);
        reply.metadata.response_code = code;
        let owner = to.queries[0].name().clone();
        reply
            .answers
            .push(Record::from_rdata(owner, 60, RData::A(A(ip.into()))));
        reply
    }

    fn recursion() -> RecursorClient {
        RecursorClient::new(DnsMetrics::default(), StdRng::seed_from_u64(1))
    }

    /// Starts a mock recursor on loopback. It responds to each query with the messages returned by `reply`.
    async fn recursor(
        reply: impl Fn(&Message, SocketAddr) -> Vec<Message> + Send + 'static,
    ) -> (SocketAddr, tokio::task::JoinHandle<()>) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let task = tokio::spawn(async move {
            let mut bytes = vec![0; 4096];
            loop {
                let (length, from) = socket.recv_from(&mut bytes).await.unwrap();
                let query = Message::from_vec(&bytes[..length]).unwrap();
                for one in reply(&query, from) {
                    socket.send_to(&one.to_vec().unwrap(), from).await.unwrap();
                }
            }
        });
        (address, task)
    }

    fn options(addresses: &[SocketAddr]) -> RecursorOptions {
        RecursorOptions {
            addresses: addresses.to_vec(),
            strategy: RecursorOrder::Sequential,
            timeout: Duration::from_millis(500),
        }
    }

    #[tokio::test]
    async fn responses_that_do_not_match_query_are_ignored() {
        let (address, _task) = recursor(|query, _| {
            let mut other_id = answer(query, ResponseCode::NoError, [6, 6, 6, 6]);
            other_id.metadata.id = query.metadata.id.wrapping_add(1);
            let mut other_name = question("evil.example.");
            other_name.metadata.id = query.metadata.id;
            let other_name = answer(&other_name, ResponseCode::NoError, [6, 6, 6, 6]);
            let mut no_response = answer(query, ResponseCode::NoError, [6, 6, 6, 6]);
            no_response.metadata.message_type = MessageType::Query;
            let right = answer(query, ResponseCode::NoError, [1, 2, 3, 4]);
            vec![other_id, other_name, no_response, right]
        })
        .await;
        let name = Name::from_ascii("Host.Example.").unwrap();
        let found = recursion()
            .addresses(&options(&[address]), CLIENT, &name, RecordType::A)
            .await;
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].data, RData::A(A([1, 2, 3, 4].into())));
    }

    #[tokio::test]
    async fn recursors_are_tried_in_order_until_success_or_exhaustion() {
        let (failing, _a) =
            recursor(|query, _| vec![answer(query, ResponseCode::ServFail, [6, 6, 6, 6])]).await;
        let (silent, _b) = recursor(|_, _| Vec::new()).await;
        let (good, _c) =
            recursor(|query, _| vec![answer(query, ResponseCode::NXDomain, [1, 1, 1, 1])]).await;
        let packet = question("host.example.").to_vec().unwrap();
        let send_query = async |addresses: &[SocketAddr]| {
            let answer = recursion()
                .query_recursors(&options(addresses), &packet, false)
                .await?;
            Ok::<_, EmptyResponseCause>(Message::from_vec(&answer).unwrap().metadata.response_code)
        };
        assert_eq!(
            send_query(&[failing, silent, good]).await,
            Ok(ResponseCode::NXDomain)
        );
        assert_eq!(
            send_query(&[failing, silent]).await,
            Err(EmptyResponseCause::RecursorsFailed)
        );
    }

    #[tokio::test]
    async fn query_ids_and_source_ports_are_randomized() {
        let seen = Arc::new(Mutex::new((HashSet::new(), HashSet::new())));
        let noted = seen.clone();
        let (address, _task) = recursor(move |query, from| {
            let mut noted = noted.lock();
            noted.0.insert(query.metadata.id);
            noted.1.insert(from.port());
            vec![answer(query, ResponseCode::NoError, [1, 2, 3, 4])]
        })
        .await;
        let packet = question("host.example.").to_vec().unwrap();
        let recursion = recursion();
        for _ in 0..50 {
            recursion
                .query_recursors(&options(&[address]), &packet, false)
                .await
                .unwrap();
        }
        let seen = seen.lock();
        let ids = seen.0.len();
        let ports = seen.1.len();
        assert!(ids > 45 && ports > 25, "{ids} ids, {ports} ports");
    }

    #[test]
    fn looping_queries_are_refused() {
        let recursion = recursion();
        let options = options(&["10.0.0.1:53".parse().unwrap()]);
        let round = [10, 0, 0, 1].into();
        let other = [10, 0, 0, 2].into();
        let query = question("host.example.");
        let admit = |client| recursion.admit(&options, client, &query);
        let held: Vec<_> = (0..LOOPING_QUERIES_MAX)
            .map(|_| admit(round).ok().unwrap())
            .collect();
        assert_eq!(admit(round).err(), Some(EmptyResponseCause::RecursionLoop));
        assert!(
            recursion
                .admit(&options, round, &question("b.example."))
                .is_ok()
        );
        assert!(admit(other).is_ok());
        drop(held);
        assert!(admit(round).is_ok());
        let client = |n: usize| IpAddr::from([10, 1, 0, u8::try_from(n).unwrap()]);
        let all: Vec<_> = (0..CONCURRENT_QUERIES_MAX)
            .map(|n| {
                admit(client(n / CONCURRENT_QUERIES_PER_CLIENT_MAX))
                    .ok()
                    .unwrap()
            })
            .collect();
        assert_eq!(
            admit(client(0)).err(),
            Some(EmptyResponseCause::RecursionsOfClient)
        );
        assert_eq!(admit(other).err(), Some(EmptyResponseCause::RecursionsMax));
        drop(all);
        assert!(recursion.queries_by_recursor.lock().is_empty());
    }
}
