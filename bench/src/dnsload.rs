//! DNS load generator. Each concurrent query uses its own socket, and counts as lost if it is not answered within a
//! second.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use quinn_udp::{Transmit, UdpSocketState};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use crate::load::{LoadSettings, LoadTally, measure};
use crate::metrics::RowMetrics;
use crate::openloop::{ANSWER_LIMIT, OpenLoad, OpenTally, RequestSchedule};
use crate::stopwatch::BenchStopwatch;

const LOST_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of queries that one socket sends before it yields to the other sockets.
const QUERIES_PER_TURN: usize = 64;

/// Builds a query packet without the recursion flag and without EDNS.
///
/// Source: RFC 1035 §4.1.
pub(crate) fn question(name: &str, kind: u16) -> Vec<u8> {
    let mut packet = vec![0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        packet.push(u8::try_from(label.len()).expect("labels of this bench are short"));
        packet.extend_from_slice(label.as_bytes());
    }
    packet.push(0);
    packet.extend_from_slice(&kind.to_be_bytes());
    packet.extend_from_slice(&1u16.to_be_bytes());
    packet
}

/// Repeats the query continuously. An answer with a code other than NOERROR, or without records, counts as a failure.
pub(crate) async fn run(load: &LoadSettings, packet: Vec<u8>) -> Result<RowMetrics> {
    let tally = Rc::new(LoadTally::default());
    let local = tokio::task::LocalSet::new();
    for _ in 0..load.connections {
        let tally = Rc::clone(&tally);
        let target = load.target;
        let packet = packet.clone();
        local.spawn_local(async move { drive(target, &tally, packet).await });
    }
    measure(local, &tally, load).await
}

async fn drive(target: SocketAddr, tally: &LoadTally, mut packet: Vec<u8>) {
    let Ok(socket) = UdpSocket::bind("127.0.0.1:0").await else {
        return;
    };
    if socket.connect(target).await.is_err() {
        return;
    }
    let mut answer = [0; 4096];
    while !tally.over.get() {
        let id = u16::try_from(tally.number() & 0xffff)
            .unwrap_or_default()
            .to_be_bytes();
        packet[..2].copy_from_slice(&id);
        let clock = BenchStopwatch::start();
        if socket.send(&packet).await.is_err() {
            tally.record(Duration::ZERO, false);
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        }
        let ok = tokio::time::timeout(LOST_AFTER, async {
            loop {
                match socket.recv(&mut answer).await {
                    // Ignore a late answer to an earlier query.
                    Ok(length) if length < 12 || answer[..2] != id => {}
                    Ok(_) => return has_records(&answer),
                    Err(_) => return false,
                }
            }
        });
        let ok = ok.await.unwrap_or(false);
        tally.record(clock.elapsed(), ok);
    }
}

/// Returns whether a response has the code NOERROR and at least one answer record.
pub(crate) fn has_records(answer: &[u8]) -> bool {
    answer[3] & 0x0f == 0 && answer[6..8] != [0, 0]
}

/// Sends the query at a fixed rate from `load.connections` sockets. Returns once every query is answered or lost. Must
/// run in a `LocalSet`.
pub(crate) async fn send(load: OpenLoad, packet: Vec<u8>, tally: Rc<OpenTally>) {
    let load = Rc::new(load);
    let clock = BenchStopwatch::start();
    let mut sockets = JoinSet::new();
    for number in 0..load.connections {
        let load = Rc::clone(&load);
        let tally = Rc::clone(&tally);
        let packet = packet.clone();
        sockets.spawn_local(async move {
            let schedule = RequestSchedule::new(&load, number);
            // Ignore socket errors: they show up in the results as a low send rate.
            let _ = send_on_time(&load, schedule, packet, &tally, clock).await;
        });
    }
    while sockets.join_next().await.is_some() {}
}

async fn send_on_time(
    load: &OpenLoad,
    mut schedule: RequestSchedule,
    mut packet: Vec<u8>,
    tally: &OpenTally,
    clock: BenchStopwatch,
) -> std::io::Result<()> {
    let socket = UdpSocket::bind("127.0.0.1:0").await?;
    socket.connect(load.target).await?;
    // Use UDP GSO, so that the kernel splits one buffer into datagrams. With one system call per query, a single CPU
    // could not send ten times the server's peak rate.
    let segments = UdpSocketState::new((&socket).into())?;
    let batch_max = segments.max_gso_segments().min(QUERIES_PER_TURN) * packet.len();
    let mut batch = Vec::with_capacity(batch_max);
    let mut waiting: Vec<Option<Duration>> = vec![None; 1 << 16];
    let mut id = 0_u16;
    let mut answer = [0; 4096];
    while clock.elapsed() < load.time + ANSWER_LIMIT {
        let now = clock.elapsed();
        batch.clear();
        while batch.len() < batch_max {
            let Some((due, is_in_time)) = schedule.take_sendable(now) else {
                break;
            };
            tally.count_due(due);
            if !is_in_time {
                continue;
            }
            id = id.wrapping_add(1);
            packet[..2].copy_from_slice(&id.to_be_bytes());
            batch.extend_from_slice(&packet);
            waiting[usize::from(id)] = Some(due);
        }
        let datagrams = Transmit {
            destination: load.target,
            ecn: None,
            contents: &batch,
            segment_size: Some(packet.len()),
            src_ip: None,
        };
        if !batch.is_empty() && segments.try_send((&socket).into(), &datagrams).is_ok() {
            tally.count_sent(batch.len() / packet.len());
        }
        while let Ok(length) = socket.try_recv(&mut answer) {
            let id = usize::from(u16::from_be_bytes([answer[0], answer[1]]));
            if let Some(due) = waiting[id].take().filter(|_| length >= 12) {
                tally.count_answer(due, clock.elapsed(), has_records(&answer));
            }
        }
        let pause = schedule.pause(clock.elapsed());
        if schedule.is_over() || !pause.is_zero() {
            let pause = pause.max(Duration::from_millis(1));
            tokio::select! {
                ready = socket.readable() => ready?,
                () = tokio::time::sleep(pause) => {}
            }
        } else {
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_packet_is_encoded_as_in_rfc_1035() {
        let packet = question("a.bc", 33);
        assert_eq!(packet[12..], [1, b'a', 2, b'b', b'c', 0, 0, 33, 0, 1]);
        assert_eq!(packet[4..6], [0, 1]);
    }

    #[tokio::test]
    async fn batched_queries_arrive_as_separate_datagrams() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let load = OpenLoad {
            target: server.local_addr().unwrap(),
            per_second: 100_000.0,
            connections: 1,
            // Use a long pause, so that no query counts as late even on a busy machine.
            pause: ANSWER_LIMIT,
            ramp: Duration::ZERO,
            time: Duration::from_millis(1),
        };
        let packet = question("a.bc", 33);
        let tally = Rc::new(OpenTally::default());
        let queries = send(load, packet.clone(), Rc::clone(&tally));
        tokio::task::LocalSet::new().run_until(queries).await;
        assert_eq!(tally.sent_and_refused(), (100, 0));
        let mut query = [0; 4096];
        for id in 1..=100_u16 {
            let length = server.recv(&mut query).await.unwrap();
            assert_eq!(query[..length], [&id.to_be_bytes(), &packet[2..]].concat());
        }
    }
}
