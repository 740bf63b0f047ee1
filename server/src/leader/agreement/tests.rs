use std::sync::atomic::Ordering;

use bytes::Bytes;
use weft_catalog::CLUSTER_VERSION_MAX;

use super::*;
use crate::config::{BootstrapMode, ServerConfig};
use crate::server::Server;
use crate::test_servers::{self, member_config};

fn id(n: u128) -> RaftId {
    RaftId(uuid::Uuid::from_u128(n))
}

#[test]
fn verdict_follows_state_hash_of_voter_quorum() {
    let members: Vec<RaftMember> = (1..=5)
        .map(|n| RaftMember {
            peer: weft_raft::Peer {
                id: id(n),
                ..Default::default()
            },
            // The fifth member is a learner.
            voter: n != 5,
            incoming: false,
            ..RaftMember::default()
        })
        .collect();
    let evaluate = |hashes: &[(u128, u64)]| {
        let hashes = hashes.iter().map(|(n, hash)| (id(*n), *hash)).collect();
        compare_hashes(7, &members, &hashes)
    };
    assert_eq!(
        evaluate(&[(2, 7), (3, 7), (4, 7)]),
        StateVerdict::LeaderConfirmed
    );
    assert_eq!(
        evaluate(&[(2, 7), (3, 7), (4, 8)]),
        StateVerdict::LeaderConfirmed
    );
    assert_eq!(
        evaluate(&[(2, 8), (3, 8), (4, 8)]),
        StateVerdict::LeaderDiverged
    );
    assert_eq!(
        evaluate(&[(2, 7), (3, 8), (4, 8)]),
        StateVerdict::Unknown,
        "two each"
    );
    assert_eq!(
        evaluate(&[(2, 7), (5, 7)]),
        StateVerdict::Unknown,
        "a learner has no vote"
    );
    assert_eq!(evaluate(&[]), StateVerdict::Unknown);
}

#[tokio::test]
async fn verdict_does_not_wait_for_unresponsive_member() {
    let members: Vec<RaftMember> = (1..=3)
        .map(|n| RaftMember {
            peer: weft_raft::Peer {
                id: id(n),
                ..Default::default()
            },
            voter: true,
            ..RaftMember::default()
        })
        .collect();
    let silent = futures::stream::pending();
    let answers = futures::stream::iter([(id(2), 7)]).chain(silent);
    let evaluate =
        tokio::time::timeout(Duration::from_secs(5), first_verdict(7, &members, answers));
    let (verdict, hashes) = evaluate.await.unwrap();
    assert_eq!((verdict, hashes.len()), (StateVerdict::LeaderConfirmed, 1));
    let (verdict, _) = first_verdict(7, &members, futures::stream::iter([(id(2), 8)])).await;
    assert_eq!(verdict, StateVerdict::Unknown);
}

async fn start(name: &str, bootstrap: BootstrapMode) -> Server {
    let config = ServerConfig {
        compare_states_interval: Duration::from_millis(50),
        ..member_config(name, bootstrap)
    };
    test_servers::start(config).await
}

/// Starts a cluster of three voters, with the first server as the leader.
async fn cluster() -> [Server; 3] {
    let servers = [
        start("s1", BootstrapMode::Alone).await,
        start("s2", BootstrapMode::Join).await,
        start("s3", BootstrapMode::Join).await,
    ];
    servers[0].barrier().await.unwrap();
    for server in &servers[1..] {
        let raft = &servers[0].parts.core.raft;
        let peer = server.parts.core.own_peer();
        raft.add_learner(peer.clone()).await.unwrap();
        raft.promote(peer.id).await.unwrap();
    }
    servers
}

async fn put(server: &Server, value: &str) {
    let put = v1::KvCommand {
        verb: v1::KvVerb::Set.into(),
        entry: Some(v1::KvEntry {
            key: Bytes::from_static(b"color"),
            value: Bytes::copy_from_slice(value.as_bytes()),
            ..v1::KvEntry::default()
        }),
        ..v1::KvCommand::default()
    };
    server.write(Command::Kv(put)).await.unwrap();
}

async fn until<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    for _ in 0..3_000 {
        if let Some(found) = probe() {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("never: {what}");
}

/// Returns the reason why a server stopped. Checks both the leader's and the follower's failure path, because
/// leadership may have changed on a busy machine.
fn stop_reason(server: &Server) -> Option<String> {
    let failed = server.parts.core.failed.borrow().clone();
    failed.or_else(|| server.status().fatal.clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupted_follower_is_detected_and_stops() {
    let servers = cluster().await;
    let agreed = || {
        let states = servers.iter().map(Server::state);
        let hashes: Vec<_> = states.map(|state| (state.index(), state.hash())).collect();
        (hashes[0] == hashes[1] && hashes[1] == hashes[2]).then_some(())
    };
    put(&servers[0], "red").await;
    until("one state", agreed).await;
    assert_eq!(servers[0].parts.core.metrics.state_mismatches(), 0);

    servers[2]
        .parts
        .core
        .hashes
        .tamper
        .store(true, Ordering::SeqCst);
    put(&servers[0], "blue").await;
    let why = until("its end", || stop_reason(&servers[2])).await;
    assert!(why.contains("at catalog index"), "{why}");
    let noticed = || {
        servers
            .iter()
            .map(|s| s.parts.core.metrics.state_mismatches())
            .sum::<u64>()
    };
    assert!(noticed() >= 1);
    assert_eq!(
        (stop_reason(&servers[0]), stop_reason(&servers[1])),
        (None, None)
    );
    put(&servers[0], "green").await;
    for server in &servers {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupted_leader_stops_without_stopping_followers() {
    let servers = cluster().await;
    servers[0]
        .parts
        .core
        .hashes
        .tamper
        .store(true, Ordering::SeqCst);
    put(&servers[0], "red").await;
    let why = until("its end", || stop_reason(&servers[0])).await;
    assert!(why.contains("at catalog index"), "{why}");
    assert_eq!(
        (stop_reason(&servers[1]), stop_reason(&servers[2])),
        (None, None)
    );
    for server in &servers {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_version_is_raised_to_highest_supported_version() {
    let server = start("s1", BootstrapMode::Alone).await;
    until("the version", || {
        (server.state().cluster_version() == CLUSTER_VERSION_MAX).then_some(())
    })
    .await;
    server.shutdown().await;
}
