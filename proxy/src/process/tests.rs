//! Tests for protobuf conversion, socket passing and the control connection.

mod endpoint_changes;
mod gateway_plans;
mod namespaces;
mod plan_parts;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use weft_base::platform::AsFd as _;
use weft_base::platform::UnixStream;

use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::config_entry::intentions::JwtRequirement;
use weft_catalog::config_entry::routing::HttpMatch;
use weft_catalog::intention::DefaultPolicy;
use weft_identity::Secret;
use weft_identity::ca::{SpiffeId, TrustDomain};
use weft_proto::clock::SystemClock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use self::gateway_plans::{external_service, gateway_port};
use self::plan_parts::{hashes, http, jwt_provider, route, test};
use super::client::{InheritedState, ProxyProcessClient};
use super::fd_passing;
use super::frames::{ControlFrames, send};
use super::log_forwarding::LogForwarder;
use super::serve::ProxyServer;
use crate::balance::{BalancingPolicy, OutlierDetection};
use crate::config::{
    DestinationIntentions, HttpSettings, PlaintextPolicy, TcpOrUnixAddress, UnderscoreHeaders,
};
use crate::control::{self, ControlRequest, ControlRequestKind, HandOver, PassedListenerMessage};
use crate::egress::{EgressDestination, EgressPlan, OutsideCallCounts, OutsideHost};
use crate::filter::fault::{AbortFault, DelayFault, RouteFaultPlan};
use crate::filter::headers::HeaderChanges;
use crate::filter::mirror::MirrorPlan;
use crate::filter::rate::RateLimitPlan;
use crate::filter::retry::{RetryCondition, RouteRetryPolicy};
use crate::http::path::{EscapedSlashes, PathNormalization};
use crate::http::route::{GeneratedCookie, HashedPart, RequestHashPolicy};
use crate::jwt::{JwtProviderPlan, PayloadForwarding, ProviderKeysPlan, TokenLocation};
use crate::observe::access_log::line_queue::{LineBatch, LineDestination};
use crate::observe::access_log::{AccessLogPlan, LogFormatPlan};
use crate::observe::called_paths::CalledPaths;
use crate::observe::telemetry::{
    MirrorMetrics, PairMetrics, ProxyMetrics, RequestMetrics, ServicePair, TrafficDirection,
};
use crate::observe::trace::TracePlan;
use crate::plan::{
    BranchLimits, BranchPlan, EndpointPlan, InboundPlan, LeafPlan, MeshTrust, PeerTrustPlan,
    ProxySnapshot, RoutePlan, RouteResponse, ServicePlan, SplitPlan, TargetPlan, UpstreamPlan,
};

fn snapshot() -> ProxySnapshot {
    let domain = TrustDomain::parse("1.consul").unwrap();
    let db = SpiffeId::service(&domain, "dc1", "db").unwrap();
    let json =
        r#"{"Kind":"service-intentions","Name":"db","Sources":[{"Name":"web","Action":"allow"}]}"#;
    let mut entry = ParsedConfigEntry::parse(&serde_json::from_str(json).unwrap()).unwrap();
    entry.create_index = 3;
    entry.modify_index = 9;
    let service = ServicePlan {
        exposed: Default::default(),
        gateway_rates: Default::default(),
        captured: None,
        container: None,
        gateway_ports: Vec::new(),
        passthrough: None,
        id: "db-sidecar-proxy".to_owned(),
        name: "db".into(),
        leaf: Some(LeafPlan {
            spiffe: db.clone(),
            serial: "aa:bb".to_owned(),
            chain: "CHAIN".to_owned(),
            key: Secret::new("KEY".to_owned()),
        }),
        inbound: Some(InboundPlan {
            authorizers: Default::default(),
            bind: "10.0.0.1:21000".parse().unwrap(),
            application: TcpOrUnixAddress::Unix("/run/db.sock".into(), None),
            ports: [(
                "admin".to_owned(),
                TcpOrUnixAddress::Tcp("127.0.0.1:9091".parse().unwrap()),
            )]
            .into(),
            connect_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(2),
            idle_timeout: Duration::from_secs(3),
            max_connections: 4,
            intentions: DestinationIntentions {
                entries: [Some(Arc::new(entry)), None, None],
                default: DefaultPolicy::Allow,
                index: Some(0),
                audits_all: true,
            },
            http: Some(http(EscapedSlashes::Unescape)),
            rates: vec![RateLimitPlan {
                test: test(),
                per_second: 7,
                burst: 8,
            }],
            plaintext: PlaintextPolicy::Accept,
            jwt_providers: vec![jwt_provider()],
            external: Some(external_service()),
            peers: vec!["east".into(), "west".into()],
        }),
        upstreams: vec![
            upstream(
                TcpOrUnixAddress::Tcp("127.0.0.1:5000".parse().unwrap()),
                vec![
                    target(BalancingPolicy::LeastLoad, None),
                    target(BalancingPolicy::RoundRobin, Some("x")),
                    target(BalancingPolicy::LeastConnections, None),
                    target(BalancingPolicy::Random, None),
                    target(BalancingPolicy::Hash, None),
                ],
            ),
            upstream(
                TcpOrUnixAddress::Unix("/run/up.sock".into(), Some(0o600)),
                vec![],
            ),
        ],
        log: Some(AccessLogPlan {
            sink: LineDestination::File("/var/log/access".to_owned()),
            form: LogFormatPlan::Text("%START_TIME%".to_owned()),
            share: 9,
        }),
        outage_timeout: Duration::ZERO,
        tracing: Some(TracePlan {
            export: Arc::default(),
            endpoint: "http://127.0.0.1:4318".to_owned(),
            share: 10,
        }),
    };
    let bare = ServicePlan {
        id: "web".to_owned(),
        name: "web".into(),
        captured: Some("127.0.0.1:15001".parse().unwrap()),
        container: None,
        gateway_ports: vec![gateway_port()],
        passthrough: Some(Default::default()),
        ..ServicePlan::default()
    };
    let trust = Arc::new(MeshTrust {
        domain,
        roots: vec!["ROOT".to_owned()],
        cut_offs: vec![(db, UnixMillis(5))],
    });
    ProxySnapshot {
        index: u64::MAX,
        trust: Some(trust.clone()),
        peers: vec![Arc::new(PeerTrustPlan {
            name: "east".into(),
            trust,
        })],
        services: vec![Arc::new(service), Arc::new(bare)],
        taps: [v1::RequestTap {
            id: "tap-1".to_owned(),
            status_min: 400,
            ..v1::RequestTap::default()
        }]
        .into(),
        egress: Some(Arc::new(egress())),
        gateway_pods: gateway_pods(),
    }
}

fn gateway_pods() -> crate::plan::GatewayPodsPlan {
    crate::plan::GatewayPodsPlan {
        pods: vec![crate::plan::GatewayPodPlan {
            id: "out-1".into(),
            is_terminating_gateway: true,
            helper: "helper.sock".into(),
            namespace: "netns/a".into(),
            address: "192.0.2.7:8443".parse().unwrap(),
            is_listening: true,
        }],
        draining: vec![[192, 0, 2, 8].into()],
    }
}

fn egress() -> EgressPlan {
    EgressPlan {
        mesh_addresses: Vec::new(),
        mesh_ports: Default::default(),
        denies_others: true,
        destinations: [None, Some([240, 0, 0, 1].into())]
            .map(|address| EgressDestination {
                service: "bank".into(),
                hosts: vec!["api.bank.example".to_owned(), "::1".to_owned()],
                port: 443,
                address,
            })
            .into(),
    }
}

fn target(policy: BalancingPolicy, here: Option<&str>) -> TargetPlan {
    let db = SpiffeId::service(&TrustDomain::parse("1.consul").unwrap(), "dc1", "db").unwrap();
    TargetPlan {
        service: "db".into(),
        port: here.map(|_| "admin".to_owned()),
        server_name: "db.default.dc1.internal.1.consul".to_owned(),
        expected: vec![db],
        endpoints: EndpointPlan {
            address: "[::1]:21000".parse().unwrap(),
            weight: 0,
            local_proxy_id: here.map(Arc::from),
            instance: here.map(|_| "0123456789abcdef".into()),
            is_plaintext: false,
        }
        .into(),
        policy,
        outlier: OutlierDetection {
            max_failures: 2,
            enforced_percent: 3,
            max_gateway_failures: 4,
            enforced_gateway_percent: 5,
            base_ejection: Duration::from_nanos(1),
            max_ejection: Duration::from_secs(7),
            max_percent: 50,
            interval: Duration::from_millis(3),
        },
        is_outside_mesh: here.is_some(),
        backend: None,
        peer: here.map(|_| "east".into()),
    }
}

fn upstream(bind: TcpOrUnixAddress, targets: Vec<TargetPlan>) -> UpstreamPlan {
    UpstreamPlan {
        name: "db".into(),
        bind,
        branches: vec![BranchPlan {
            targets,
            connect_timeout: Duration::from_millis(1),
            hash: hashes(),
            slow_start: Duration::from_millis(2),
            limits: BranchLimits {
                max_requests: 3,
                max_pending: 4,
            },
        }],
        routes: vec![
            RoutePlan::default(),
            route(),
            RoutePlan {
                response: Some(RouteResponse::NotFound),
                ..RoutePlan::default()
            },
        ],
        idle_timeout: Duration::ZERO,
        max_connections: 5,
        max_pending: 6,
        http: Some(http(EscapedSlashes::Reject)),
    }
}

#[test]
fn snapshot_round_trips_through_protobuf() {
    for sent in [ProxySnapshot::default(), snapshot()] {
        let arrived = ProxySnapshot::try_from(control::SnapshotMessage::from(&sent)).unwrap();
        assert_eq!(arrived, sent);
    }
}

/// Agents and proxy processes of different versions must agree on this encoding. The fixture uses the field tags of
/// format 4.
#[test]
fn snapshot_from_released_version_decodes_completely() {
    let released = <control::SnapshotMessage as prost::Message>::decode(
        &include_bytes!("tests/snapshot.bin")[..],
    );
    assert_eq!(
        ProxySnapshot::try_from(released.unwrap()).unwrap(),
        ProxySnapshot {
            gateway_pods: crate::plan::GatewayPodsPlan::default(),
            ..snapshot()
        }
    );
}

#[test]
fn zero_keep_alive_timeout_is_encoded_distinctly_from_default() {
    for keep_alive_timeout in [None, Some(Duration::ZERO), Some(Duration::from_secs(9))] {
        let sent = HttpSettings {
            keep_alive_timeout,
            ..HttpSettings::default()
        };
        assert_eq!(HttpSettings::from(control::HttpMessage::from(sent)), sent);
    }
}

/// Covers fields that are missing from the fixture of the released version.
#[test]
fn filters_and_exposed_paths_round_trip_through_protobuf() {
    let filters =
        r#"{"Host":"a","CORS":{"AllowOrigins":["*"]},"RateLimits":[{"RequestsPerSecond":7}]}"#;
    let filters = weft_catalog::config_entry::filters::RouteFilters::from_json(filters).unwrap();
    assert!(filters.cors.is_some() && filters.rate_limits.len() == 1);
    let mut sent = snapshot();
    let service = Arc::make_mut(&mut sent.services[0]);
    let inbound = service.inbound.as_mut().unwrap();
    inbound.authorizers.push(Default::default());
    inbound.http.as_mut().unwrap().streams_max = 7;
    service.gateway_rates.clone_from(&inbound.rates);
    service.exposed.push(crate::plan::ExposedPathPlan {
        bind: inbound.bind,
        path: "/metrics".to_owned(),
        application: "127.0.0.1:9".parse().unwrap(),
        uses_http2: true,
    });
    let route = &mut service.upstreams[0].routes[0];
    route.filters = filters;
    route.mirrors.extend(route.mirrors.clone());
    route.response = Some(crate::plan::RouteResponse::NoService);
    Arc::make_mut(&mut sent.services[1]).gateway_ports[0].listeners[0].passes_tls = true;
    Arc::make_mut(sent.egress.as_mut().unwrap()).mesh_addresses = vec![[10, 96, 0, 7].into()];
    let arrived = ProxySnapshot::decode(&sent.encode()).unwrap();
    assert_eq!(arrived.services[0], sent.services[0]);
    assert_eq!(arrived.egress, sent.egress);
    assert!(arrived.services[1].gateway_ports[0].listeners[0].passes_tls);
}

#[test]
fn named_port_endpoints_are_hidden_from_older_processes() {
    let sent = control::SnapshotMessage::from(&snapshot());
    let targets = &sent.services[0].upstreams[0].branches[0].targets;
    let endpoints = targets.iter().map(|target| target.endpoints.len());
    assert_eq!(endpoints.collect::<Vec<_>>(), [1, 0, 1, 1, 1]);
}

#[test]
fn jwt_protected_route_returns_404_in_older_processes() {
    let sent = control::SnapshotMessage::from(&snapshot());
    let mut routes = sent.services[0].upstreams[0].routes.iter();
    let guarded = routes.find(|route| route.guard.is_some()).unwrap();
    assert_eq!(guarded.response.as_ref().unwrap().status, 404);
}

#[test]
fn access_log_plans_and_batches_round_trip_through_protobuf() {
    for (form, sink) in [
        (LogFormatPlan::Default, LineDestination::Stdout),
        (
            LogFormatPlan::Json("{}".to_owned()),
            LineDestination::Stderr,
        ),
        (
            LogFormatPlan::Default,
            LineDestination::Traces {
                export: Arc::default(),
                endpoint: "http://127.0.0.1:4318".to_owned(),
                service: "web".to_owned(),
            },
        ),
        (LogFormatPlan::Default, LineDestination::Observed),
        (LogFormatPlan::Default, LineDestination::TokenKeys),
        (
            LogFormatPlan::Default,
            LineDestination::RequestedAddresses {
                service: "web".to_owned(),
            },
        ),
    ] {
        let plan = AccessLogPlan {
            sink: sink.clone(),
            form,
            share: 1,
        };
        assert_eq!(
            AccessLogPlan::from(control::AccessLogMessage::from(&plan)),
            plan
        );
        let batch = LineBatch {
            parts: vec![(sink, b"a line\n".to_vec())],
            lines: 1,
            lost: 2,
        };
        let arrived = LineBatch::from(control::AccessLogLines::from(batch.clone()));
        assert_eq!(arrived, batch);
    }
}

#[test]
fn decode_error_includes_invalid_value() {
    let mut odd = control::SnapshotMessage::from(&snapshot());
    odd.services[0].inbound.as_mut().unwrap().bind = "nowhere".to_owned();
    let why = ProxySnapshot::try_from(odd).unwrap_err().to_string();
    assert!(why.contains("nowhere"), "{why}");
}

#[test]
fn metrics_round_trip_through_protobuf() {
    let pair = |direction| ServicePair {
        direction,
        source: "web".into(),
        destination: "db".into(),
        instance: "db-2-proxy".into(),
    };
    let mut paths = CalledPaths::default();
    paths.count("GET", "/api/orders", 200, Duration::ZERO);
    paths.is_overflown = true;
    let counts = PairMetrics {
        statuses: [(404, 3)].into(),
        exchanges: crate::observe::exchanges::ExchangeMetrics {
            first_bytes: std::array::from_fn(|at| at as u64),
            first_byte_sum_micros: 24,
            stalled_millis: 25,
            unanswered_writes: 26,
            closed_by_source: 27,
            closed_by_destination: 28,
        },
        failovers: 21,
        plaintext_requests: 22,
        grpc_calls: [(crate::http::grpc::GrpcStatus::INTERNAL, 23)].into(),
        last_success_millis: Default::default(),
        paths,
        opened: 1,
        closed: 2,
        request_bytes: 3,
        response_bytes: 4,
        durations: [1, 2, 3, 4, 5, 6, 7, 8],
        duration_sum: 5,
        reasons: [("proxy.idle", 6)].into(),
        requests: RequestMetrics {
            classes: [1, 2, 3, 4, 5, 6],
            durations: std::array::from_fn(|at| at as u64),
            duration_sum: 7,
        },
        retries: (8, 9),
        mirrors: MirrorMetrics {
            equal: 10,
            different: 11,
            skipped: 12,
        },
    };
    let pairs = [
        (pair(TrafficDirection::Inbound), counts),
        (pair(TrafficDirection::Outbound), PairMetrics::default()),
    ];
    let mut sent = ProxyMetrics::of_rows(pairs.into(), [(("db".into(), "tls.closed"), 7)].into());
    let host = OutsideHost {
        source: "web".into(),
        host: "api.example.com".into(),
        port: 443,
    };
    let counts = OutsideCallCounts {
        passed: 1,
        denied: 2,
    };
    sent.outside.add(&host, counts);
    let arrived = ProxyMetrics::from(control::MetricsMessage::from(&sent));
    assert_eq!(arrived.pairs(), sent.pairs());
    assert_eq!(arrived.handshakes, sent.handshakes);
    assert_eq!(arrived.outside, sent.outside);
}

#[test]
fn frame_reader_handles_fragmented_and_unknown_requests() {
    crate::testing::run(async {
        let (mut ours, theirs) = tokio::io::duplex(3);
        let mut frames = ControlFrames::new(theirs);
        let ask = ControlRequest {
            kind: Some(ControlRequestKind::Apply(control::ApplyRequest {
                snapshot: Some((&snapshot()).into()),
                ..Default::default()
            })),
        };
        // An unknown field with number 100 and an empty string.
        let later = [0, 0, 0, 3, 0xa2, 0x06, 0];
        let sending = async {
            send(&mut ours, &ask).await.unwrap();
            tokio::io::AsyncWriteExt::write_all(&mut ours, &later)
                .await
                .unwrap();
            drop(ours);
        };
        let reading = async {
            assert_eq!(
                frames.next::<ControlRequest>().await.unwrap(),
                Some(ask.clone())
            );
            assert_eq!(
                frames.next::<ControlRequest>().await.unwrap(),
                Some(ControlRequest { kind: None })
            );
            assert_eq!(frames.next::<ControlRequest>().await.unwrap(), None);
        };
        tokio::join!(sending, reading);
    });
}

#[test]
fn passed_listening_sockets_keep_pending_connections() {
    // Use more sockets than fit into a single message.
    let sockets: Vec<_> = (0..100)
        .map(|_| TcpListener::bind("127.0.0.1:0").unwrap())
        .collect();
    let addresses: Vec<_> = sockets
        .iter()
        .map(|one| one.local_addr().unwrap())
        .collect();
    let passed_sockets = addresses[1..].iter().map(|address| PassedListenerMessage {
        namespace: String::new(),
        shard: 0,
        address: Some((&TcpOrUnixAddress::Tcp(*address)).into()),
    });
    let what = HandOver {
        applied: None,
        passed_sockets: passed_sockets.collect(),
        is_managed: false,
    };
    let mut waiting = TcpStream::connect(addresses[99]).unwrap();
    let (from, to) = UnixStream::pair().unwrap();
    let fds: Vec<_> = sockets.iter().map(|one| one.as_fd()).collect();
    fd_passing::send_sockets(&from, &what, &fds).unwrap();
    drop(sockets);
    let (arrived, _control, mut sockets) = fd_passing::receive_sockets(&to).unwrap();
    assert_eq!(arrived, what);
    let last =
        crate::address::address_from_message(arrived.passed_sockets[98].address.clone()).unwrap();
    assert_eq!(last, TcpOrUnixAddress::Tcp(addresses[99]));
    let last = TcpListener::from(sockets.remove(98));
    last.accept().unwrap().0.write_all(b"here").unwrap();
    let mut word = [0; 4];
    waiting.read_exact(&mut word).unwrap();
    assert_eq!(&word, b"here");
}

#[test]
fn process_responds_in_order_and_sends_pending_logs_first() {
    crate::testing::run(async {
        let path = std::env::temp_dir().join(format!("weft-proxies-{}", std::process::id()));
        let control = weft_base::platform::async_unix::UnixListener::bind(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        let lines = Arc::new(LogForwarder::default());
        let clock = Arc::new(SystemClock::new());
        let mut serving = ProxyServer::new("1", "this".to_owned(), clock, lines.clone());
        let (ours, theirs) = weft_base::platform::async_unix::UnixStream::pair().unwrap();
        serving.accept_agent(theirs);
        let running = tokio::task::spawn_local(async move { serving.run(control).await });
        let (read, mut write) = ours.into_split();
        let mut frames = ControlFrames::new(read);
        let applied = control::ApplyRequest {
            snapshot: Some((&ProxySnapshot::default()).into()),
            memo: "mine".into(),
            valid_until: 3,
        };
        // The final `None` simulates a request kind that this version does not support.
        let asks = [
            Some(ControlRequestKind::Hello(control::ControlHello::default())),
            Some(ControlRequestKind::Apply(applied.clone())),
            Some(ControlRequestKind::Hello(control::ControlHello::default())),
            None,
        ];
        let mut reported = Vec::new();
        for kind in asks {
            send(&mut write, &ControlRequest { kind }).await.unwrap();
            reported.push(
                frames
                    .next::<control::ControlMessage>()
                    .await
                    .unwrap()
                    .unwrap()
                    .kind
                    .unwrap(),
            );
        }
        let control::ControlMessageKind::Status(here) = &reported[0] else {
            panic!("{reported:?}")
        };
        assert_eq!((here.build.as_str(), &here.applied), ("this", &None));
        assert_eq!(
            reported[1],
            control::ControlMessageKind::Applied(control::ApplyResult::default())
        );
        let control::ControlMessageKind::Status(here) = &reported[2] else {
            panic!("{reported:?}")
        };
        assert_eq!(here.applied, Some(applied));
        assert_eq!(
            reported[3],
            control::ControlMessageKind::Unknown(control::UnknownRequest {})
        );

        let line = control::LogLineMessage {
            level: "warn".to_owned(),
            message: "connection refused".to_owned(),
            fields: Vec::new(),
        };
        let count = ControlRequest {
            kind: Some(ControlRequestKind::Metrics(control::MetricsRequest {})),
        };
        send(&mut write, &count).await.unwrap();
        lines.push(line.clone());
        let first = frames.next::<control::ControlMessage>().await.unwrap();
        let expected = control::ControlMessageKind::LogLine(line);
        assert_eq!(first.unwrap().kind, Some(expected));
        let second = frames
            .next::<control::ControlMessage>()
            .await
            .unwrap()
            .unwrap()
            .kind;
        let Some(control::ControlMessageKind::Metrics(mut metrics)) = second else {
            panic!("no metrics: {second:?}")
        };
        assert!(metrics.usage.take().is_some());
        assert_eq!(metrics, control::MetricsMessage::default());

        let drain = ControlRequest {
            kind: Some(ControlRequestKind::Drain(control::DrainRequest {
                within_millis: 1,
                oldest: false,
            })),
        };
        send(&mut write, &drain).await.unwrap();
        running.await.unwrap().unwrap();
    });
}

fn serving() -> ProxyServer {
    let clock = Arc::new(SystemClock::new());
    ProxyServer::new("1", "this".to_owned(), clock, Arc::default())
}

fn apply_until(valid_until: i64) -> control::ApplyRequest {
    control::ApplyRequest {
        snapshot: Some((&snapshot()).into()),
        valid_until,
        ..Default::default()
    }
}

#[test]
fn apply_never_moves_valid_until_backwards() {
    crate::testing::run(async {
        let mut serving = serving();
        for valid_until in [3, 0] {
            serving.apply(apply_until(valid_until)).await.unwrap();
            assert_eq!(serving.status().applied.unwrap().valid_until, 3);
        }
    });
}

#[test]
fn managed_process_stops_draining_when_services_are_added() {
    crate::testing::run(async {
        for is_managed in [true, false] {
            let mut serving = serving();
            serving.is_managed = is_managed;
            serving.end(Duration::from_secs(30)).await;
            serving
                .apply(control::ApplyRequest::default())
                .await
                .unwrap();
            assert!(serving.is_draining, "no service came");
            serving.apply(apply_until(3)).await.unwrap();
            assert_eq!(serving.is_draining, !is_managed);
            assert_eq!(serving.should_exit().await, !is_managed);
        }
    });
}

#[test]
fn end_oldest_drains_only_oldest_process() {
    crate::testing::run(async {
        let (ours, theirs) = weft_base::platform::async_unix::UnixStream::pair().unwrap();
        let mut oldest = serving();
        oldest.accept_agent(theirs);
        let path = std::env::temp_dir().join(format!("weft-oldest-{}", std::process::id()));
        let control = weft_base::platform::async_unix::UnixListener::bind(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        let running = tokio::task::spawn_local(async move { oldest.run(control).await });
        let mut newer = serving();
        let (client, _, held) =
            ProxyProcessClient::connect(ours, "", Arc::default(), Arc::default())
                .await
                .unwrap();
        assert_eq!(held, None);
        newer.previous = Some(client);
        newer.end_oldest(Duration::from_secs(30)).await;
        running.await.unwrap().unwrap();
        assert!(!newer.is_draining);
        while !newer
            .previous
            .as_ref()
            .is_some_and(ProxyProcessClient::is_lost)
        {
            tokio::task::yield_now().await;
        }
        newer.end_oldest(Duration::from_secs(30)).await;
        assert!(newer.is_draining, "it is the oldest now");
    });
}

#[test]
fn agent_connects_even_if_stored_snapshot_cannot_be_decoded() {
    crate::testing::run(async {
        let (ours, theirs) = weft_base::platform::async_unix::UnixStream::pair().unwrap();
        let (read, mut write) = theirs.into_split();
        let mut frames = ControlFrames::new(read);
        let answering = async {
            frames.next::<ControlRequest>().await.unwrap();
            let mut applied = apply_until(3);
            let services = &mut applied.snapshot.as_mut().unwrap().services;
            services[0].inbound.as_mut().unwrap().bind = "of a later version".to_owned();
            let here = control::ProxyProcessStatus {
                pid: 7,
                applied: Some(applied),
                ..Default::default()
            };
            let kind = Some(control::ControlMessageKind::Status(here));
            send(&mut write, &control::ControlMessage { kind })
                .await
                .unwrap();
        };
        let connecting = ProxyProcessClient::connect(ours, "", Arc::default(), Arc::default());
        let (greeted, ()) = tokio::join!(connecting, answering);
        let (_, running, held) = greeted.unwrap();
        assert_eq!((running.pid, held), (7, Some(InheritedState::default())));
    });
}
