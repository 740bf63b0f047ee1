//! Driver tests over loopback sockets, covering join, tags, leave, failure, keys, the known-addresses file and slow
//! subscribers.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use weft_gossip::{
    Gossip, GossipCoreConfig, GossipDriverConfig, GossipError, GossipKeyring, GossipMemberStatus,
    KeyAction, KeyringKey, MemberEvent, MemberTags,
};
use weft_proto::clock::{Clock, SystemClock};
use weft_proto::ids::UnixMillis;

const KEY_ONE: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
const KEY_TWO: &str = "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";

fn config(n: u8, key: Option<&str>) -> GossipDriverConfig {
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let mut core = GossipCoreConfig::new(
        &format!("n{n}"),
        &format!("00000000-0000-0000-0000-0000000000{n:02x}"),
        "dc1",
        any,
    );
    core.tags = MemberTags::from([
        ("role".into(), "consul".into()),
        ("n".into(), n.to_string()),
    ]);
    core.timing.probe_interval = Duration::from_millis(200);
    core.timing.probe_timeout = Duration::from_millis(100);
    core.timing.gossip_interval = Duration::from_millis(50);
    core.timing.reconnect_interval = Duration::from_millis(300);
    let mut config = GossipDriverConfig::new(core, any);
    config.keyring = key.map(|k| GossipKeyring::new(KeyringKey::parse(k).unwrap()));
    config
}

async fn start(config: GossipDriverConfig) -> Gossip {
    Gossip::start(config, Arc::new(SystemClock::new()))
        .await
        .unwrap()
}

async fn node(n: u8, key: Option<&str>) -> Gossip {
    start(config(n, key)).await
}

fn at(gossip: &Gossip) -> Vec<String> {
    vec![gossip.bound().to_string()]
}

/// Polls until `done` returns `true`. The generous timeout only prevents a failing test from hanging.
async fn wait_until(what: &str, done: impl Fn() -> bool) {
    for _ in 0..3_000 {
        if done() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("never: {what}");
}

fn member_status(gossip: &Gossip, name: &str) -> Option<GossipMemberStatus> {
    let members = gossip.members();
    members
        .iter()
        .find(|m| m.name == name)
        .filter(|m| !m.tags.is_empty())
        .map(|m| m.status)
}

async fn wait_for_convergence(nodes: &[&Gossip]) {
    wait_until("all see all", || {
        let names: Vec<String> = nodes.iter().map(|n| n.local().name.clone()).collect();
        nodes.iter().all(|g| {
            names
                .iter()
                .all(|name| member_status(g, name) == Some(GossipMemberStatus::Alive))
        })
    })
    .await;
}

#[tokio::test]
async fn members_can_join_leave_fail_and_be_pruned() {
    let a = node(1, Some(KEY_ONE)).await;
    let b = node(2, Some(KEY_ONE)).await;
    let c = node(3, Some(KEY_ONE)).await;
    for joiner in [&b, &c] {
        let outcome = joiner.join(&at(&a)).await;
        assert_eq!(outcome.contacted, 1, "{outcome:?}");
    }
    wait_for_convergence(&[&a, &b, &c]).await;
    // Wait for the metrics, because the nodes may have converged over TCP before any datagram was sent.
    wait_until("packets are sent, and members counted", || {
        a.metrics().packets_sent.get() > 0 && a.metrics().members_alive.get() == 3
    })
    .await;

    b.set_tags(MemberTags::from([("role".into(), "node".into())]))
        .await
        .unwrap();
    wait_until("new tags arrive", || {
        a.members()
            .iter()
            .any(|m| m.name == "n2" && m.tag("role") == "node")
    })
    .await;
    assert!(matches!(
        a.force_leave("n2", false).await,
        Err(GossipError::MemberAlive { .. })
    ));
    assert!(matches!(
        a.force_leave("nobody", false).await,
        Err(GossipError::UnknownMember { .. })
    ));

    assert!(b.leave(Duration::from_secs(10)).await);
    wait_until("n2 has left", || {
        member_status(&a, "n2") == Some(GossipMemberStatus::Left)
            && member_status(&c, "n2") == Some(GossipMemberStatus::Left)
    })
    .await;
    c.shutdown().await;
    wait_until("n3 has failed", || {
        member_status(&a, "n3") == Some(GossipMemberStatus::Failed)
    })
    .await;
    a.force_leave("n3", true).await.unwrap();
    wait_until("n3 is gone", || member_status(&a, "n3").is_none()).await;
    assert!(matches!(
        c.set_tags(MemberTags::new()).await,
        Err(GossipError::Stopped)
    ));
}

#[tokio::test]
async fn join_with_wrong_or_missing_key_fails_with_reason() {
    let a = node(1, Some(KEY_ONE)).await;
    let wrong = node(2, Some(KEY_TWO)).await;
    let none = node(3, None).await;
    for stranger in [&wrong, &none] {
        let outcome = stranger.join(&at(&a)).await;
        assert_eq!(outcome.contacted, 0);
        let text = outcome.errors[0].1.to_string();
        assert!(
            text.contains("wrong or missing gossip key") && text.contains(&a.bound().to_string()),
            "{text}"
        );
    }
    wait_until("counted by cause", || {
        a.metrics().decrypt_failures.get() >= 1 && a.metrics().clear_refused.get() >= 1
    })
    .await;
    assert_eq!(a.members().len(), 1);

    wrong
        .update_keyring(|ring| ring.install(KeyringKey::parse(KEY_ONE)?))
        .unwrap();
    wrong
        .update_keyring(|ring| ring.use_key(&KeyringKey::parse(KEY_ONE)?))
        .unwrap();
    assert_eq!(wrong.join(&at(&a)).await.contacted, 1);
    wait_for_convergence(&[&a, &wrong]).await;
    assert!(none.update_keyring(|_| Ok(())).is_err());
}

#[tokio::test]
async fn join_error_names_both_datacenters_on_mismatch() {
    let a = node(1, None).await;
    let mut other = config(2, None);
    other.core.datacenter = "dc2".into();
    let other = start(other).await;
    let outcome = other.join(&at(&a)).await;
    let text = outcome.errors[0].1.to_string();
    assert!(
        text.contains("\"n1\"") && text.contains("\"dc1\"") && text.contains("\"dc2\""),
        "{text}"
    );
    assert_eq!((a.members().len(), other.members().len()), (1, 1));
}

#[tokio::test]
async fn node_rejoins_via_known_addresses_after_restart_on_new_port() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("serf/local.snapshot");
    let with_file = |path: &Path| {
        let mut config = config(2, None);
        config.known_path = Some(path.to_owned());
        config
    };
    let a = node(1, None).await;
    let b = start(with_file(&path)).await;
    assert_eq!(b.join(&at(&a)).await.contacted, 1);
    let seed = a.bound().to_string();
    wait_until("saved", || {
        std::fs::read_to_string(&path).is_ok_and(|text| text.contains(&seed))
    })
    .await;
    let was = b.bound();
    let incarnation = b.local().incarnation;
    b.shutdown().await;
    let b = start(with_file(&path)).await;
    assert!(b.local().incarnation > incarnation);
    wait_until("rejoined without being told where", || {
        let here = b.bound();
        here != was
            && a.members().iter().any(|m| {
                m.name == "n2"
                    && m.socket_address() == here
                    && m.status == GossipMemberStatus::Alive
            })
    })
    .await;
}

#[tokio::test]
async fn subscriber_receives_resync_initially_and_after_lagging() {
    let a = node(1, None).await;
    let mut early = a.events();
    let mut slow = a.events();
    assert!(matches!(early.next().await, Some(MemberEvent::Resync(all)) if all.len() == 1));
    assert!(matches!(slow.next().await, Some(MemberEvent::Resync(_))));
    let b = node(2, None).await;
    assert_eq!(b.join(&at(&a)).await.contacted, 1);
    assert!(matches!(early.next().await, Some(MemberEvent::Joined(m)) if m.name == "n2"));
    for n in 0..1_100 {
        a.set_tags(MemberTags::from([("n".into(), n.to_string())]))
            .await
            .unwrap();
    }
    // The slow subscriber must receive a resync and eventually reach the latest state.
    let mut resynced = false;
    let mut last = String::new();
    while last != "1099" {
        match slow.next().await.unwrap() {
            MemberEvent::Resync(all) => {
                resynced = true;
                last = all
                    .iter()
                    .find(|m| m.name == "n1")
                    .unwrap()
                    .tag("n")
                    .to_owned();
            }
            MemberEvent::Updated(m) if m.name == "n1" => last = m.tag("n").to_owned(),
            _ => {}
        }
    }
    assert!(resynced);
    a.shutdown().await;
    while early.next().await.is_some() {}
}

#[tokio::test]
async fn skip_waiting_discards_pending_events_but_not_later_events() {
    let a = node(1, None).await;
    let mut events = a.events();
    let tags = |value: &str| MemberTags::from([("n".into(), value.into())]);
    a.set_tags(tags("skipped")).await.unwrap();
    wait_until("the tags are listed", || {
        a.members()[0].tag("n") == "skipped"
    })
    .await;
    events.skip_waiting();
    a.set_tags(tags("later")).await.unwrap();
    assert!(matches!(events.next().await, Some(MemberEvent::Updated(m)) if m.tag("n") == "later"));
}

#[tokio::test]
async fn server_list_tracks_joins_role_changes_and_removals() {
    let a = node(1, None).await;
    let b = node(2, None).await;
    assert_eq!(a.servers(), a.members());
    assert_eq!(b.join(&at(&a)).await.contacted, 1);
    wait_until("both are servers", || a.servers().len() == 2).await;
    for (role, count) in [("node", 1), ("consul", 2)] {
        let tags = MemberTags::from([("role".into(), role.into())]);
        b.set_tags(tags).await.unwrap();
        wait_until(role, || a.servers().len() == count).await;
    }
    b.shutdown().await;
    wait_until("it has failed", || {
        a.servers()[1].status == GossipMemberStatus::Failed
    })
    .await;
    a.force_leave("n2", true).await.unwrap();
    wait_until("it is removed", || a.servers().len() == 1).await;
}

#[tokio::test]
async fn datagram_burst_is_received_without_drops() {
    let a = node(1, None).await;
    // The driver runs on this thread, so all datagrams queue up in its socket. Send more than it reads in one loop
    // iteration.
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for _ in 0..100 {
        socket.send_to(b"x", a.bound()).unwrap();
    }
    wait_until("all are received", || {
        a.metrics().packets_received.get() == 100
    })
    .await;
}

#[tokio::test]
async fn start_error_contains_address_when_port_is_in_use() {
    let a = node(1, None).await;
    let mut twin = config(2, None);
    twin.bind = a.bound();
    let error = Gossip::start(twin, Arc::new(SystemClock::new()))
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains(&a.bound().to_string()) && error.contains("serf_lan"),
        "{error}"
    );
}

#[tokio::test]
async fn ended_completes_only_after_shutdown() {
    let a = node(1, None).await;
    let early = tokio::time::timeout(Duration::from_millis(20), a.ended()).await;
    assert!(early.is_err(), "it runs");
    a.shutdown().await;
    a.ended().await;
}

#[tokio::test]
async fn user_event_reaches_all_subscribers_on_all_members() {
    let a = node(1, Some(KEY_ONE)).await;
    let b = node(2, Some(KEY_ONE)).await;
    assert_eq!(b.join(&at(&a)).await.contacted, 1);
    wait_for_convergence(&[&a, &b]).await;
    let mut streams = [a.user_events(), a.user_events(), b.user_events()];
    let time = b.fire([7; 16], b"deploy".to_vec()).await.unwrap();
    for stream in &mut streams {
        let event = stream.next().await.unwrap();
        assert_eq!((event.time, &event.body[..]), (time, &b"deploy"[..]));
    }
    let refused = b.fire([8; 16], vec![0; 513]).await.unwrap_err();
    assert_eq!(refused.reason(), "gossip.event_too_large");
    wait_until("the metrics", || {
        let metrics = b.metrics();
        metrics.events_fired.get() == 1
            && metrics.events_refused.get() == 1
            && metrics.events_received.get() == 1
            && a.metrics().events_received.get() == 1
    })
    .await;
    b.shutdown().await;
    assert_eq!(streams[2].next().await, None);
    let stopped = b.fire([9; 16], Vec::new()).await.unwrap_err();
    assert_eq!(stopped.reason(), "gossip.stopped");
}

#[tokio::test]
async fn key_rotation_applies_to_all_members_and_survives_restart() {
    let directory = tempfile::tempdir().unwrap();
    let with_file = |n: u8| {
        let mut config = config(n, Some(KEY_ONE));
        config.keyring_path = Some(directory.path().join(format!("{n}/serf/local.keyring")));
        config
    };
    let a = start(with_file(1)).await;
    let b = start(with_file(2)).await;
    let c = start(with_file(3)).await;
    for joiner in [&b, &c] {
        assert_eq!(joiner.join(&at(&a)).await.contacted, 1);
    }
    wait_for_convergence(&[&a, &b, &c]).await;
    let listed = b.keys(KeyAction::List, "").await.unwrap();
    assert_eq!(
        (listed.nodes, listed.keys[KEY_ONE], listed.primary[KEY_ONE]),
        (3, 3, 3)
    );

    let early = a.keys(KeyAction::Use, KEY_TWO).await.unwrap();
    assert_eq!(early.errors.len(), 3, "{early:?}");
    assert!(early.errors["n2"].contains("not installed"), "{early:?}");
    assert!(a.keys(KeyAction::Install, "nonsense").await.is_err());

    for action in [KeyAction::Install, KeyAction::Use] {
        let done = a.keys(action, KEY_TWO).await.unwrap();
        assert!(done.errors.is_empty(), "{done:?}");
    }
    let refused = a.keys(KeyAction::Remove, KEY_TWO).await.unwrap();
    assert!(refused.errors["n3"].contains("primary"), "{refused:?}");
    let removed = c.keys(KeyAction::Remove, KEY_ONE).await.unwrap();
    assert!(removed.errors.is_empty(), "{removed:?}");
    assert_eq!(removed.keys.keys().collect::<Vec<_>>(), [KEY_TWO]);

    // The keyring file takes precedence over the configured key.
    c.shutdown().await;
    let c = start(with_file(3)).await;
    assert_eq!(c.join(&at(&a)).await.contacted, 1);
    wait_for_convergence(&[&a, &b, &c]).await;
    assert_eq!(a.metrics().decrypt_failures.get(), 0);
    let open = node(4, None).await;
    assert!(
        open.keys(KeyAction::List, "").await.is_err(),
        "it has no keys"
    );
}

#[tokio::test]
async fn unencrypted_key_list_request_is_rejected() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut lenient = config(1, Some(KEY_ONE));
    lenient.verify_incoming = false;
    let a = start(lenient).await;
    let clear = weft_gossip::keyring::FrameCipher::new("dc1", None, true, true);
    let mut stream = tokio::net::TcpStream::connect(a.bound()).await.unwrap();
    let encode_frame = |body: &[u8]| {
        let frame = clear.seal(body).unwrap();
        [&(frame.len() as u32).to_be_bytes()[..], &frame].concat()
    };
    stream.write_all(&encode_frame(&[16])).await.unwrap();
    let length = stream.read_u32().await.unwrap();
    let mut greeting = vec![0; length as usize];
    stream.read_exact(&mut greeting).await.unwrap();
    // Send a plaintext request to list the keys, with an arbitrary nonce.
    stream
        .write_all(&encode_frame(&[[18].as_slice(), &[0; 18]].concat()))
        .await
        .unwrap();
    let mut rest = Vec::new();
    let _ = stream.read_to_end(&mut rest).await;
    assert!(rest.is_empty(), "no answer");
    wait_until("counted", || a.metrics().clear_refused.get() == 1).await;
}

#[tokio::test]
async fn idle_and_malformed_connections_are_counted_and_closed() {
    use tokio::io::AsyncWriteExt as _;
    let a = node(1, Some(KEY_ONE)).await;
    let b = node(2, Some(KEY_ONE)).await;
    let mut silent = Vec::new();
    for _ in 0..80 {
        silent.push(tokio::net::TcpStream::connect(a.bound()).await.unwrap());
    }
    wait_until("64 are kept, the others let go", || {
        a.metrics().sync_refused.get() >= 16
    })
    .await;
    let udp = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for n in 0..2_000u16 {
        let noise: Vec<u8> = (0..n % 1_400).map(|i| (i ^ n) as u8).collect();
        udp.send_to(&noise, a.bound()).await.unwrap();
    }
    wait_until("the noise is counted", || a.metrics().malformed.get() > 0).await;
    wait_until("silence ends after 3 s", || {
        a.metrics().half_open.get() == 64
    })
    .await;
    let mut long = tokio::net::TcpStream::connect(a.bound()).await.unwrap();
    long.write_all(&[0xff; 64]).await.unwrap();
    assert_eq!(b.join(&at(&a)).await.contacted, 1, "and it still answers");
    wait_for_convergence(&[&a, &b]).await;
}

/// A clock that offsets the wall time by the given number of milliseconds.
struct SkewedClock(SystemClock, i64);

impl Clock for SkewedClock {
    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(self.0.wall().get().saturating_add_signed(self.1))
    }
}

#[tokio::test]
async fn clock_skew_is_measured_by_both_members() {
    for (key, by) in [(None, 3_600_000), (Some(KEY_ONE), -60_000)] {
        let right = node(1, key).await;
        let clock = Arc::new(SkewedClock(SystemClock::new(), by));
        let wrong = Gossip::start(config(2, key), clock).await.unwrap();
        assert_eq!(wrong.join(&at(&right)).await.contacted, 1);
        for (here, there, expected) in [(&right, "n2", by), (&wrong, "n1", -by)] {
            let mut measured = None;
            for _ in 0..3_000 {
                let reports = here.diagnose().await.unwrap();
                let one = reports.iter().find(|one| one.name == there);
                measured = one.and_then(|one| one.clock_ahead_millis);
                if measured.is_some() {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            // The measurement error is bounded by the round-trip time, and a query times out after five seconds.
            let off = measured.unwrap() - expected;
            assert!(off.abs() <= 6_000, "{there}: {measured:?}");
            let least = here.metrics().clock_skew_millis.get();
            assert!(least > 45_000, "{there}: {least}");
        }
        right.shutdown().await;
        wrong.shutdown().await;
    }
}
