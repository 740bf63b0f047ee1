//! Tests that send complete query packets to a resolver and check the responses, including property tests over
//! arbitrary catalogs and queries.

mod datacenters;
mod destinations;
mod merged;
mod permissions;
mod repeated;
mod selected;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::{ClientSubnet, EdnsCode, EdnsOption};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::{SmallRng, StdRng};
use weft_acl::AccessControl;
use weft_catalog::{Catalog, CatalogState};
use weft_cluster::{CatalogView, CatalogViewState};
use weft_proto::clock::SystemClock;
use weft_proto::ids::LogIndex;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use super::message::DnsTransport;
use super::recurse::{RecursorClient, RecursorOptions, RecursorOrder as Order};
use super::resolve::{DnsResolver, QueryOutcome};
use super::{DnsDeps, DnsMetrics, DnsOptions, TtlRules};

struct Fixed(Arc<CatalogState>);

#[async_trait::async_trait]
impl CatalogView for Fixed {
    fn read_topic(&self, _topic: &weft_catalog::view::ViewTopic) -> CatalogViewState {
        CatalogViewState::Ready {
            state: self.0.clone(),
            age: Duration::ZERO,
        }
    }

    async fn wait(&self, _topic: &weft_catalog::view::ViewTopic) {}
}

/// A test instance with a node address, a service address and one node metadata value.
#[derive(Clone, Debug)]
struct One {
    node_address: String,
    address: String,
    meta: String,
}

fn one(node_address: &str, address: &str) -> One {
    One {
        node_address: node_address.to_owned(),
        address: address.to_owned(),
        meta: String::new(),
    }
}

fn state(instances: &[One]) -> Arc<CatalogState> {
    let registrations = instances.iter().enumerate().map(|(n, one)| {
        let meta = (!one.meta.is_empty()).then(|| ("about".to_owned(), one.meta.clone()));
        let node = v1::Node {
            name: format!("node-{n}"),
            address: one.node_address.clone(),
            meta: meta.into_iter().collect(),
            ..Default::default()
        };
        let service = v1::Service {
            id: "web".to_owned(),
            name: "web".to_owned(),
            port: 80,
            address: one.address.clone(),
            ..Default::default()
        };
        Command::Register(v1::Register {
            node: Some(node),
            service: Some(service),
            ..Default::default()
        })
    });
    after(registrations)
}

/// Applies `commands` to an empty catalog and returns the resulting state.
fn after(commands: impl IntoIterator<Item = Command>) -> Arc<CatalogState> {
    let mut catalog = Catalog::default();
    for (n, command) in commands.into_iter().enumerate() {
        let stamped = v1::Stamped {
            command: Some(command),
            ..Default::default()
        };
        let index = LogIndex(u64::try_from(n).unwrap() + 1);
        catalog.apply(index, &stamped).unwrap();
    }
    Arc::new(catalog.state().clone())
}

fn resolver(options: DnsOptions, instances: &[One]) -> DnsResolver {
    resolver_of(options, state(instances))
}

fn resolver_of(options: DnsOptions, state: Arc<CatalogState>) -> DnsResolver {
    resolver_with(options, state, AccessControl::disabled())
}

fn resolver_with(
    options: DnsOptions,
    state: Arc<CatalogState>,
    access: AccessControl,
) -> DnsResolver {
    let deps = DnsDeps {
        view: Arc::new(Fixed(state)),
        datacenters: None,
        access,
        metrics: DnsMetrics::default(),
        clock: Arc::new(SystemClock::new()),
    };
    let recursion = RecursorClient::new(DnsMetrics::default(), StdRng::seed_from_u64(1));
    DnsResolver::new(options, deps, recursion)
}

fn question(name: &str, kind: RecordType, edns: Option<u16>) -> Message {
    let mut message = Message::new(0x5eed, MessageType::Query, OpCode::Query);
    message
        .queries
        .push(Query::query(Name::from_ascii(name).unwrap(), kind));
    message.edns = edns.map(|size| {
        let mut edns = Edns::new();
        edns.set_max_payload(size);
        edns
    });
    message
}

const NEAR: DnsTransport = DnsTransport::Udp { near: true };
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn bytes(resolver: &DnsResolver, packet: &[u8], via: DnsTransport) -> Option<Vec<u8>> {
    match resolver.answer(packet, via, CLIENT, &mut SmallRng::seed_from_u64(3)) {
        QueryOutcome::Reply(bytes) => Some(bytes),
        QueryOutcome::NoReply => None,
        QueryOutcome::Pending(_) => panic!("this query needs no recursor"),
    }
}

fn send_query(resolver: &DnsResolver, question: &Message) -> Message {
    Message::from_vec(&bytes(resolver, &question.to_vec().unwrap(), NEAR).unwrap()).unwrap()
}

fn lines(records: &[Record]) -> Vec<String> {
    let line = |r: &Record| format!("{} {} {} {}", r.name, r.ttl, r.record_type(), r.data);
    records.iter().map(line).collect()
}

fn any_instances() -> impl Strategy<Value = Vec<One>> {
    let ip = prop_oneof![
        any::<u32>().prop_map(|bits| Ipv4Addr::from(bits | 1).to_string()),
        any::<u128>().prop_map(|bits| std::net::Ipv6Addr::from(bits | 1).to_string()),
        "[a-z]{1,20}\\.[a-z]{1,30}\\.example",
        Just("web.service.consul".to_owned()),
        Just("node-0.node.consul".to_owned()),
    ];
    let own = prop_oneof![Just(String::new()), ip.clone()];
    let instance = (ip, own, "[a-zä ]{0,400}").prop_map(|(node_address, address, meta)| One {
        node_address,
        address,
        meta,
    });
    proptest::collection::vec(instance, 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn responses_parse_fit_size_limit_and_flag_truncation(
        instances in any_instances(),
        kind in prop_oneof![
            Just(RecordType::A), Just(RecordType::AAAA), Just(RecordType::SRV), Just(RecordType::ANY),
            Just(RecordType::TXT), Just(RecordType::CNAME), Just(RecordType::MX), Just(RecordType::NS),
            Just(RecordType::SOA), Just(RecordType::PTR),
        ],
        name in prop_oneof![
            Just("wEb.service.consul."), Just("node-0.node.consul."), Just("weft."), Just("no.service.consul."),
            Just("7f000001.addr.consul."), Just("1.0.0.127.in-addr.arpa."),
        ],
        edns in proptest::option::of(0u16..5_000),
        tcp: bool,
        truncate: bool,
        flat: bool,
    ) {
        let resolver = resolver(DnsOptions { enable_truncate: truncate, disable_compression: flat, ..DnsOptions::for_tests() }, &instances);
        let packet = question(name, kind, edns).to_vec().unwrap();
        let whole = Message::from_vec(&bytes(&resolver, &packet, DnsTransport::Tcp).unwrap()).unwrap();
        let via = if tcp { DnsTransport::Tcp } else { NEAR };
        let raw = bytes(&resolver, &packet, via).unwrap();
        let limit = if tcp { 65_535 } else { usize::from(edns.unwrap_or(0)).max(512) };
        prop_assert!(raw.len() <= limit, "{} bytes of {limit}", raw.len());
        let reply = Message::from_vec(&raw).unwrap();
        prop_assert_eq!(reply.metadata.response_code, whole.metadata.response_code);
        prop_assert_eq!(reply.edns.is_some(), edns.is_some());
        prop_assert_eq!(reply.queries[0].name().to_ascii(), name, "echoed as asked");
        let cut = reply.answers.len() < whole.answers.len();
        prop_assert_eq!(reply.metadata.truncation, cut && !tcp && (truncate || reply.answers.is_empty()));
        if kind == RecordType::SRV {
            let targets: Vec<&Name> = reply.answers.iter().filter_map(|answer| match &answer.data {
                RData::SRV(srv) => Some(&srv.target),
                _ => None,
            }).collect();
            for extra in &reply.additionals {
                let about_target = targets.contains(&&extra.name);
                let addresses = matches!(extra.record_type(), RecordType::A | RecordType::AAAA);
                prop_assert!(!cut || !addresses || about_target || is_alias_target(&reply, &targets, &extra.name),
                    "{} belongs to no answer", extra);
            }
        }
    }

    #[test]
    fn unanswered_corrupted_query_is_counted_by_cause(
        name in prop_oneof![Just("web.service.consul."), Just("x.query.consul."), Just("example.org.")],
        edns in proptest::option::of(0u16..5_000),
        damage in proptest::collection::vec((0usize..60, any::<u8>()), 0..4),
        cut in 0usize..80,
        tcp: bool,
    ) {
        let resolver = resolver(DnsOptions::for_tests(), &[one("10.0.0.1", "")]);
        let mut packet = question(name, RecordType::A, edns).to_vec().unwrap();
        for (at, byte) in damage {
            if let Some(place) = packet.get_mut(at) {
                *place = byte;
            }
        }
        if cut < 40 {
            packet.truncate(packet.len().saturating_sub(cut));
        }
        let reply = bytes(&resolver, &packet, if tcp { DnsTransport::Tcp } else { NEAR });
        let counted = |metric: &str| counted(&resolver, metric);
        prop_assert_eq!(counted("weft_dns_queries_total"), u64::from(reply.is_some()));
        let causes = counted("weft_dns_malformed_total") + counted("weft_dns_empty_answers_total");
        let Some(reply) = reply else {
            prop_assert_eq!(causes, 1, "silence has a cause");
            return Ok(());
        };
        let reply = Message::from_vec(&reply).unwrap();
        let without = reply.answers.is_empty();
        prop_assert_eq!(causes, u64::from(without), "{:?}", reply.metadata.response_code);
        prop_assert!(without || reply.metadata.response_code == ResponseCode::NoError);
    }

    #[test]
    fn arbitrary_packet_is_ignored_or_receives_valid_response(packet in proptest::collection::vec(any::<u8>(), 0..300)) {
        let resolver = resolver(DnsOptions::for_tests(), &[]);
        if let Some(reply) = bytes(&resolver, &packet, NEAR) {
            prop_assert!(Message::from_vec(&reply).is_ok());
            prop_assert_eq!(&reply[..2], &packet[..2]);
        }
    }
}

/// Returns `true` if a CNAME chain in the additional section connects one of the `targets` to `name`.
fn is_alias_target(reply: &Message, targets: &[&Name], name: &Name) -> bool {
    reply.additionals.iter().any(|extra| match &extra.data {
        RData::CNAME(alias) => {
            alias.0 == *name
                && (targets.contains(&&extra.name) || is_alias_target(reply, targets, &extra.name))
        }
        _ => false,
    })
}

#[test]
fn host_names_are_srv_targets_and_ips_are_preferred_to_cnames() {
    let resolver = resolver(
        DnsOptions::for_tests(),
        &[
            one("10.0.0.1", "db.example.org"),
            one("www.example.org", ""),
            one("10.0.0.3", "node-0.node.consul"),
            one("10.0.0.4", "2001:db8::4"),
        ],
    );
    let get = |name: &str, kind| send_query(&resolver, &question(name, kind, Some(4_096)));
    let srv = get("web.service.consul.", RecordType::SRV);
    let mut answers = lines(&srv.answers);
    answers.sort();
    assert_eq!(
        answers,
        [
            "web.service.consul. 5 SRV 1 1 80 20010db8000000000000000000000004.addr.dc1.consul.",
            "web.service.consul. 5 SRV 1 1 80 db.example.org.",
            "web.service.consul. 5 SRV 1 1 80 node-0.node.consul.",
            "web.service.consul. 5 SRV 1 1 80 www.example.org.",
        ]
    );
    let mut extras = lines(&srv.additionals);
    extras.sort();
    assert_eq!(
        extras,
        [
            "20010db8000000000000000000000004.addr.dc1.consul. 5 AAAA 2001:db8::4",
            "node-0.node.consul. 7 A 10.0.0.1",
        ]
    );
    assert_eq!(
        lines(&get("web.service.consul.", RecordType::AAAA).answers),
        ["web.service.consul. 5 AAAA 2001:db8::4"],
        "a name with addresses must not have an alias"
    );
    let aliased = lines(&get("web.service.consul.", RecordType::A).answers);
    assert!(
        aliased[0].starts_with("web.service.consul. 5 CNAME ")
            && aliased.iter().filter(|line| line.contains("CNAME")).count() == 1,
        "{aliased:?}"
    );
    assert_eq!(
        lines(&get("node-1.node.consul.", RecordType::A).answers),
        ["node-1.node.consul. 7 CNAME www.example.org."]
    );
    assert_eq!(
        lines(&get("0a000001.addr.dc1.consul.", RecordType::A).answers),
        ["0a000001.addr.dc1.consul. 7 A 10.0.0.1"]
    );
}

#[test]
fn srv_targets_of_imported_service_use_peer_domain() {
    // The catalog state also serves as the data imported from the peer.
    let resolver = resolver(DnsOptions::for_tests(), &[one("10.0.0.1", "")]);
    let get = |name: &str, kind| send_query(&resolver, &question(name, kind, Some(4_096)));
    let srv = get("web.service.east.peer.consul.", RecordType::SRV);
    let target = "node-0.node.east.peer.consul.";
    assert_eq!(
        lines(&srv.answers),
        [format!(
            "web.service.east.peer.consul. 5 SRV 1 1 80 {target}"
        )]
    );
    assert_eq!(
        lines(&get(target, RecordType::A).answers),
        [format!("{target} 7 A 10.0.0.1")]
    );
}

#[test]
fn cname_to_catalog_name_includes_target_addresses() {
    let resolver = resolver(
        DnsOptions::for_tests(),
        &[one("10.0.0.1", "node-0.node.consul")],
    );
    let reply = send_query(
        &resolver,
        &question("web.service.consul.", RecordType::A, None),
    );
    assert_eq!(
        lines(&reply.answers),
        [
            "web.service.consul. 5 CNAME node-0.node.consul.",
            "node-0.node.consul. 7 A 10.0.0.1",
        ]
    );
    assert_eq!(reply.metadata.response_code, ResponseCode::NoError);
}

#[test]
fn empty_non_terminals_return_noerror_without_records() {
    let service = v1::Service {
        id: "web".to_owned(),
        name: "web".to_owned(),
        tags: vec!["v1.2".to_owned()],
        ports: vec![v1::NamedPort {
            name: "admin".to_owned(),
            port: 9_090,
            ..Default::default()
        }],
        ..Default::default()
    };
    let register = v1::Register {
        node: Some(v1::Node {
            name: "n1".to_owned(),
            address: "10.0.0.1".to_owned(),
            ..Default::default()
        }),
        service: Some(service),
        ..Default::default()
    };
    let resolver = resolver_of(
        DnsOptions::for_tests(),
        after([Command::Register(register)]),
    );
    let check = |name: &str, code: ResponseCode| {
        for kind in [RecordType::A, RecordType::AAAA, RecordType::SRV] {
            let reply = send_query(&resolver, &question(name, kind, None));
            assert_eq!(reply.metadata.response_code, code, "{name} {kind}");
            assert!(reply.answers.is_empty() && reply.authorities.len() == 1);
        }
    };
    for name in [
        "service.consul.",
        "Node.dc1.consul.",
        "dc1.consul.",
        "dc1.dc.consul.",
        "query.weft.",
        "_tcp.service.consul.",
        "_tcp.consul.",
        "_tcp.query.consul.",
        "2.web.service.consul.",
        "port.web.service.consul.",
    ] {
        check(name, ResponseCode::NoError);
    }
    for name in [
        "dc9.consul.",
        "service.dc9.consul.",
        "_tcp.service.dc9.consul.",
        "web._tcp.service.consul.",
        "1.web.service.consul.",
        "v1.web.service.consul.",
        "no.service.consul.",
    ] {
        check(name, ResponseCode::NXDomain);
    }
}

#[test]
fn client_subnet_is_echoed_with_scope_zero() {
    let resolver = resolver(DnsOptions::for_tests(), &[]);
    let mut request = question("web.service.consul.", RecordType::A, Some(1_232));
    let subnet = ClientSubnet::new([192, 0, 2, 0].into(), 24, 9);
    request
        .edns
        .as_mut()
        .unwrap()
        .options_mut()
        .insert(EdnsOption::Subnet(subnet));
    let reply = send_query(&resolver, &request);
    assert_eq!(
        reply.edns.unwrap().option(EdnsCode::Subnet),
        Some(&EdnsOption::Subnet(ClientSubnet::new(
            [192, 0, 2, 0].into(),
            24,
            0
        )))
    );
}

#[test]
fn unsupported_messages_receive_matching_error_code() {
    let resolver = resolver(DnsOptions::for_tests(), &[]);
    let good = || question("web.service.consul.", RecordType::A, Some(1_232));
    let check = |change: &dyn Fn(&mut Message), code: ResponseCode| {
        let mut request = good();
        change(&mut request);
        let reply = send_query(&resolver, &request);
        // Code 16 is both BADVERS and BADSIG (RFC 6891, RFC 8945).
        assert_eq!(u16::from(reply.metadata.response_code), u16::from(code));
        assert_eq!(reply.metadata.id, request.metadata.id);
        assert_eq!(reply.metadata.message_type, MessageType::Response);
    };
    check(&|_| {}, ResponseCode::NXDomain);
    check(
        &|m| m.metadata.op_code = OpCode::Notify,
        ResponseCode::NotImp,
    );
    check(&|m| m.queries.clear(), ResponseCode::Refused);
    check(
        &|m| {
            m.queries[0].set_query_class(DNSClass::CH);
        },
        ResponseCode::Refused,
    );
    check(
        &|m| {
            m.queries[0].set_query_type(RecordType::AXFR);
        },
        ResponseCode::NotImp,
    );
    check(
        &|m| {
            m.edns.as_mut().unwrap().set_version(1);
        },
        ResponseCode::BADVERS,
    );
    check(
        &|m| {
            let other = question("example.org.", RecordType::A, None);
            m.queries = other.queries;
        },
        ResponseCode::Refused,
    );
    for reason in ["dns.opcode", "dns.no_question", "dns.class", "dns.transfer"] {
        assert!(text(&resolver).contains(&format!(
            "weft_dns_malformed_total{{reason=\"{reason}\"}} 1"
        )));
    }
    let mut response = good();
    response.metadata.message_type = MessageType::Response;
    assert!(bytes(&resolver, &response.to_vec().unwrap(), NEAR).is_none());
    assert!(bytes(&resolver, b"short", NEAR).is_none());
    for reason in ["dns.not_a_question", "dns.short_packet"] {
        assert!(text(&resolver).contains(reason), "{reason}");
    }
}

/// Returns the sum of a metric across all label values.
fn counted(resolver: &DnsResolver, metric: &str) -> u64 {
    let text = text(resolver);
    let lines = text.lines().filter(|line| line.starts_with(metric));
    lines
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

fn text(resolver: &DnsResolver) -> String {
    let mut registry = prometheus_client::registry::Registry::default();
    resolver.metrics().register(&mut registry);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    text
}

#[test]
fn only_external_names_are_forwarded_to_recursors() {
    let options = DnsOptions {
        recursors: RecursorOptions {
            addresses: vec!["192.0.2.1:53".parse().unwrap()],
            strategy: Order::Random,
            timeout: Duration::from_secs(2),
        },
        ..DnsOptions::for_tests()
    };
    let resolver = resolver(options, &[one("10.0.0.1", "db.example.org")]);
    let waits = |name: &str, kind| {
        let packet = question(name, kind, None).to_vec().unwrap();
        let step = resolver.answer(&packet, NEAR, CLIENT, &mut SmallRng::seed_from_u64(3));
        matches!(step, QueryOutcome::Pending(_))
    };
    assert!(waits("example.org.", RecordType::A));
    assert!(waits("9.9.9.9.in-addr.arpa.", RecordType::PTR));
    assert!(waits("web.service.consul.", RecordType::A), "an alias");
    for ours in [
        "no.service.consul.",
        "no.service.weft.",
        "consul.",
        "x.y.consul.",
    ] {
        assert!(!waits(ours, RecordType::A), "{ours} must not be forwarded");
    }
    assert!(!waits("1.0.0.10.in-addr.arpa.", RecordType::PTR));
    let reply = send_query(
        &resolver,
        &question("no.service.consul.", RecordType::A, None),
    );
    assert!(reply.metadata.recursion_available && reply.metadata.authoritative);
}

#[test]
fn disabling_compression_produces_larger_responses() {
    let instances: Vec<One> = (1..5u8).map(|n| one(&format!("10.0.0.{n}"), "")).collect();
    let size = |flat| {
        let options = DnsOptions {
            disable_compression: flat,
            ..DnsOptions::for_tests()
        };
        let packet = question("web.service.consul.", RecordType::SRV, Some(4_096));
        bytes(
            &resolver(options, &instances),
            &packet.to_vec().unwrap(),
            NEAR,
        )
        .unwrap()
        .len()
    };
    assert!(
        size(true) > size(false) + 100,
        "{} {}",
        size(true),
        size(false)
    );
}
