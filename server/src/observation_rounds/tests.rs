use std::net::TcpListener;

use weft_raft::{Peer, RaftId};

use super::*;
use crate::config::BootstrapMode;
use crate::server::Server;
use crate::test_servers::start_member;

/// Repeats a query until the result satisfies `is_expected`.
async fn until(
    server: &Server,
    is_expected: impl Fn(&ClusterObservations) -> bool,
) -> ClusterObservations {
    for _ in 0..300 {
        let found = server.observe(v1::ObserveRequest::default()).await;
        if is_expected(&found) {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("never found");
}

fn nodes(found: &ClusterObservations) -> Vec<&str> {
    let reports = found.reply.reports.iter();
    reports.map(|report| report.node_name.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_merges_all_servers_and_lists_unreachable_server() {
    let first = start_member("s1", BootstrapMode::Alone).await;
    let second = start_member("s2", BootstrapMode::Join).await;
    first.barrier().await.unwrap();
    let raft = &first.parts.core.raft;
    let peer = second.parts.core.own_peer();
    raft.add_learner(peer).await.unwrap();
    // The first query reaches both servers, and makes their agents report.
    let demands = second.observation_demands();
    until(&first, |_| demands.borrow().is_some()).await;
    for server in [&first, &second] {
        // The server replaces the node name in a local report with its own name.
        server.report(v1::NodeReport {
            node_name: "another".into(),
            ..v1::NodeReport::default()
        });
    }
    let found = until(&first, |found| nodes(found).len() == 2).await;
    assert_eq!(nodes(&found), ["s1", "s2"]);
    assert!(found.unreachable.is_empty(), "{:?}", found.unreachable);

    // This listener accepts connections but never replies.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = Peer {
        id: RaftId(uuid::Uuid::from_u128(3)),
        name: "s3".into(),
        address: silent.local_addr().unwrap().to_string(),
        ..Peer::default()
    };
    raft.add_learner(peer).await.unwrap();
    let found = until(&first, |found| !found.unreachable.is_empty()).await;
    assert_eq!(found.unreachable[0].0, "s3");
    assert_eq!(found.unreachable.len(), 1);
    for server in [&first, &second] {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identical_queries_share_one_round() {
    let server = start_member("s1", BootstrapMode::Alone).await;
    let rounds = &server.parts.observations;
    let query = v1::ObserveRequest {
        proxies: true,
        ..v1::ObserveRequest::default()
    };
    let one = rounds.round(query.clone());
    let two = rounds.round(query);
    let other = rounds.round(v1::ObserveRequest::default());
    assert!(one.ptr_eq(&two) && !one.ptr_eq(&other));
    assert!(Arc::ptr_eq(&one.await, &two.await));
    tokio::time::sleep(ROUND_LIFETIME).await;
    rounds.refresh();
    assert!(rounds.shared.lock().is_empty());
    server.shutdown().await;
}

#[test]
fn unimplemented_status_is_reported_as_outdated_server() {
    let status = explain_older_server(Status::unimplemented(""));
    assert!(status.message().contains("upgrade it"), "{status:?}");
    let status = explain_older_server(Status::internal("why"));
    assert_eq!(status.message(), "why");
}
