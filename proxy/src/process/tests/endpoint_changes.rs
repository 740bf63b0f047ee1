//! Tests for delta encoding of large endpoint lists.

use std::ops::Range;

use prost::Message as _;

use super::*;

fn with_endpoints(ports: Range<u16>) -> ProxySnapshot {
    let mut snapshot = snapshot();
    let target = &mut Arc::make_mut(&mut snapshot.services[0]).upstreams[0].branches[0].targets[0];
    target.endpoints = ports
        .map(|port| EndpointPlan::at(([127, 0, 0, 1], port).into()))
        .collect();
    snapshot
}

/// Applies the snapshots in order, and returns the size of each request that the process accepted.
async fn request_sizes(snapshots: &[ProxySnapshot], supports_deltas: bool) -> Vec<usize> {
    let (ours, theirs) = weft_base::platform::async_unix::UnixStream::pair().unwrap();
    let agent = async {
        let (mut client, ..) =
            ProxyProcessClient::connect(ours, "", Arc::default(), Arc::default())
                .await
                .unwrap();
        for snapshot in snapshots {
            client.apply(snapshot, Default::default(), 0).await.unwrap();
        }
    };
    let process = async {
        let (read, mut write) = theirs.into_split();
        let mut frames = ControlFrames::new(read);
        let mut server = serving();
        let mut sizes = Vec::new();
        while let Some(request) = frames.next::<ControlRequest>().await.unwrap() {
            let size = request.encoded_len();
            let applied = control::ControlMessageKind::Applied(Default::default());
            let response = match request.kind.unwrap() {
                ControlRequestKind::Hello(_) => {
                    control::ControlMessageKind::Status(server.status())
                }
                ControlRequestKind::Apply(whole) => {
                    server.apply(whole).await.map(|_| applied.clone()).unwrap()
                }
                ControlRequestKind::ApplyChanges(changes) if supports_deltas => server
                    .apply_changes(changes)
                    .await
                    .map(|_| applied.clone())
                    .unwrap(),
                _ => control::ControlMessageKind::Unknown(control::UnknownRequest {}),
            };
            if response == applied {
                assert_eq!(
                    server.last_request().unwrap().snapshot,
                    Some((&snapshots[sizes.len()]).into())
                );
                sizes.push(size);
            }
            send(
                &mut write,
                &control::ControlMessage {
                    kind: Some(response),
                },
            )
            .await
            .unwrap();
        }
        sizes
    };
    tokio::join!(agent, process).1
}

#[test]
fn endpoint_deltas_are_sent_only_if_process_supports_them() {
    crate::testing::run(async {
        let snapshots = [1..2, 1..3_000, 2..3_001, 2..3_001, 0..0, 1..3_000].map(with_endpoints);
        for (supports_deltas, expected) in [
            (true, [false, true, false, false, false, true]),
            (false, [false, true, true, true, false, true]),
        ] {
            let sizes = request_sizes(&snapshots, supports_deltas).await;
            assert_eq!(
                Vec::from_iter(sizes.iter().map(|size| *size > sizes[0] + 100)),
                expected
            );
        }
    });
}
