//! Tests for both ends of a tunnel over an in-memory pipe, with applications on loopback sockets.

use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Wake};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::net::TcpStream;

use super::liveness::{
    OUTAGE_SECONDS, OVERDUE_SECONDS, PING_AFTER_SECONDS, REMOVED_OVERDUE_SECONDS,
};
use super::*;
use crate::testing::{long_link, pair, run};

fn tick() -> ShardClock {
    Rc::new(Cell::new(0))
}

/// Both ends of a tunnel. For each stream, the far end calls `serve` with the application's socket.
struct TunnelFixture {
    near: Tunnel,
    far: Tunnel,
    tick: ShardClock,
}

impl TunnelFixture {
    fn new<F, Fut>(serve: F) -> Self
    where
        F: Fn(TcpStream) -> Fut + Clone + 'static,
        Fut: Future<Output = ()> + 'static,
    {
        let (a, b) = tokio::io::duplex(64 * 1024);
        let tick = tick();
        let accept = move |tunnel: &Tunnel, id: u32| {
            let tunnel = tunnel.clone();
            let serve = serve.clone();
            tokio::task::spawn_local(async move {
                let (ours, theirs) = pair().await;
                tokio::task::spawn_local(serve(theirs));
                tunnel.serve(id, ours.into()).await;
            });
        };
        let (near, driver) = Tunnel::new(a, TunnelSide::Opener, tick.clone());
        tokio::task::spawn_local(driver);
        let (far, driver) = Tunnel::new(b, TunnelSide::Acceptor(Box::new(accept)), tick.clone());
        tokio::task::spawn_local(driver);
        Self { near, far, tick }
    }

    /// Opens a connection through the tunnel. Also returns a task that resolves to the connection's outcome.
    async fn connect(&self) -> (TcpStream, tokio::task::JoinHandle<ConnectionOutcome>) {
        let (app, ours) = pair().await;
        let stream = self
            .near
            .open(ours.into())
            .unwrap_or_else(|_| panic!("no room"));
        (app, tokio::task::spawn_local(stream))
    }
}

async fn echo(mut stream: TcpStream) {
    let (mut reading, mut writing) = stream.split();
    let _ = tokio::io::copy(&mut reading, &mut writing).await;
    let _ = writing.shutdown().await;
}

#[test]
fn concurrent_streams_deliver_all_bytes() {
    run(async {
        let fixture = TunnelFixture::new(echo);
        let mut running = Vec::new();
        for n in 0..50_usize {
            let (mut app, outcome) = fixture.connect().await;
            running.push(tokio::task::spawn_local(async move {
                let sent: Vec<u8> = (0..n * 10_007).map(|i| (i * 31 + n) as u8).collect();
                let (mut reading, mut writing) = app.split();
                let mut received = Vec::new();
                let write = async {
                    writing.write_all(&sent).await.unwrap();
                    writing.shutdown().await.unwrap();
                };
                let (_, read) = tokio::join!(write, reading.read_to_end(&mut received));
                read.unwrap();
                assert_eq!(received, sent, "stream {n}");
                let outcome = outcome.await.unwrap();
                let bytes = sent.len() as u64;
                assert_eq!(
                    outcome,
                    ConnectionOutcome {
                        sent: bytes,
                        received: bytes,
                        reset: None
                    }
                );
            }));
        }
        for one in running {
            one.await.unwrap();
        }
        assert_eq!(fixture.near.streams(), 0);
    });
}

#[test]
fn batched_frames_are_delivered_intact_to_slow_application() {
    run(async {
        let (ours, mut app) = weft_base::platform::async_unix::UnixStream::pair().unwrap();
        // Use a small send buffer, so that the first write stops in the middle of a frame.
        let socket = socket2::SockRef::from(&ours);
        socket.set_send_buffer_size(8_192).unwrap();
        let ours = Cell::new(Some(ours));
        let accept = Box::new(move |tunnel: &Tunnel, id: u32| {
            let ours = ours.take().expect("one stream");
            tokio::task::spawn_local(tunnel.serve(id, ours.into()));
        });
        let (a, mut peer) = tokio::io::duplex(128 * 1024);
        let (_tunnel, driver) = Tunnel::new(a, TunnelSide::Acceptor(accept), tick());
        tokio::task::spawn_local(driver);

        let sent: Vec<u8> = (0..60_000_u32).map(|n| (n * 7 / 5) as u8).collect();
        let mut out = BytesMut::new();
        let open = TunnelFrame::Open {
            stream: 1,
            window: WINDOW,
            port: None,
        };
        wire::encode(open, &mut out);
        for bytes in sent.chunks(1_777) {
            wire::encode(TunnelFrame::Data { stream: 1, bytes }, &mut out);
        }
        wire::encode(TunnelFrame::Fin { stream: 1 }, &mut out);
        peer.write_all(&out).await.unwrap();
        let mut received = Vec::new();
        app.read_to_end(&mut received).await.unwrap();
        assert!(received == sent, "{} bytes", received.len());
    });
}

#[test]
fn stream_supports_half_close() {
    run(async {
        // The application responds only after the client has half-closed the connection.
        let fixture = TunnelFixture::new(|mut stream: TcpStream| async move {
            let mut all = Vec::new();
            stream.read_to_end(&mut all).await.unwrap();
            all.reverse();
            stream.write_all(&all).await.unwrap();
        });
        let (mut app, outcome) = fixture.connect().await;
        app.write_all(b"abc").await.unwrap();
        app.shutdown().await.unwrap();
        let mut response = Vec::new();
        app.read_to_end(&mut response).await.unwrap();
        assert_eq!(response, b"cba");
        assert_eq!(outcome.await.unwrap().reset, None);
    });
}

#[test]
fn stalled_application_does_not_block_other_streams() {
    run(async {
        let fixture = TunnelFixture::new(|stream: TcpStream| async move {
            // Keep the connection open without reading.
            let () = std::future::pending().await;
            drop(stream);
        });
        // Fix the round-trip time at zero, because on a busy machine the pipe could look like a high-latency link.
        fixture.far.state.borrow_mut().round_trip = RoundTripProbe::measured(Duration::ZERO);
        let (mut stuck, _running) = fixture.connect().await;
        let flood = vec![7_u8; 16 << 20];
        let written =
            tokio::time::timeout(Duration::from_millis(500), stuck.write_all(&flood)).await;
        assert!(written.is_err(), "16 MiB were swallowed");
        let waiting: usize = fixture
            .far
            .state
            .borrow()
            .streams
            .values()
            .map(|s| s.waiting.len())
            .sum();
        assert!(waiting <= ORDINARY_BYTES as usize, "{waiting} bytes wait");
        assert!(fixture.near.state.borrow().out.len() <= OUT_HIGH_BYTES + 32_768);
        // Other streams are not affected.
        let (app, _other) = fixture.connect().await;
        app.writable().await.unwrap();
        assert_eq!(fixture.near.streams(), 2);
    });
}

#[test]
fn reset_and_refusal_reasons_propagate_to_caller() {
    run(async {
        let fixture = TunnelFixture::new(|stream: TcpStream| async move {
            socket2::SockRef::from(&stream)
                .set_linger(Some(Duration::ZERO))
                .unwrap();
            drop(stream);
        });
        let (mut app, outcome) = fixture.connect().await;
        app.write_all(b"hello").await.unwrap();
        let mut response = Vec::new();
        let error = app.read_to_end(&mut response).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        assert_eq!(outcome.await.unwrap().reset, Some(ResetReason::Reset));
        // The far proxy refuses the stream.
        let (a, b) = tokio::io::duplex(1_024);
        let (near, driver) = Tunnel::new(a, TunnelSide::Opener, tick());
        tokio::task::spawn_local(driver);
        let refuse = Box::new(|tunnel: &Tunnel, id: u32| tunnel.refuse(id, ResetReason::Denied));
        let (_far, driver) = Tunnel::new(b, TunnelSide::Acceptor(refuse), tick());
        tokio::task::spawn_local(driver);
        let (_app, ours) = pair().await;
        let Ok(stream) = near.open(ours.into()) else {
            panic!("no room")
        };
        assert_eq!(stream.await.reset, Some(ResetReason::Denied));
    });
}

/// Sends `hello` to a proxy that receives it, grants more bytes if `grants_more`, and refuses the stream. Returns
/// whether the application's connection was returned for a retry.
async fn refuse_after_data(reason: ResetReason, grants_more: bool) -> bool {
    let (a, b) = tokio::io::duplex(1_024);
    let (near, driver) = Tunnel::new(a, TunnelSide::Opener, tick());
    tokio::task::spawn_local(driver);
    let refuse = Box::new(move |tunnel: &Tunnel, id: u32| {
        let tunnel = tunnel.clone();
        tokio::task::spawn_local(async move {
            while tunnel.state.borrow().streams[&id].waiting.len() < 5 {
                tokio::task::yield_now().await;
            }
            if grants_more {
                let credit = TunnelFrame::Credit {
                    stream: id,
                    bytes: 1,
                };
                wire::encode(credit, &mut tunnel.state.borrow_mut().out);
            }
            tunnel.refuse(id, reason);
        });
    });
    let (_far, driver) = Tunnel::new(b, TunnelSide::Acceptor(refuse), tick());
    tokio::task::spawn_local(driver);
    let (mut app, ours) = pair().await;
    app.write_all(b"hello").await.unwrap();
    let Ok(mut stream) = near.open(ours.into()) else {
        panic!("no room")
    };
    assert_eq!((&mut stream).await.reset, Some(reason));
    let Some(mut returned) = stream.take_refused() else {
        let error = app.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        return false;
    };
    app.write_all(b" again").await.unwrap();
    app.shutdown().await.unwrap();
    let mut all = String::new();
    returned.read_to_string(&mut all).await.unwrap();
    assert_eq!(all, "hello again");
    true
}

#[test]
fn socket_is_returned_for_retry_only_if_stream_was_unprocessed() {
    run(async {
        assert!(refuse_after_data(ResetReason::NoApplication, false).await);
        assert!(refuse_after_data(ResetReason::Limit, false).await);
        assert!(!refuse_after_data(ResetReason::Denied, false).await);
        assert!(!refuse_after_data(ResetReason::Reset, false).await);
        // Credit implies that the application has received data, so the stream cannot be retried.
        assert!(!refuse_after_data(ResetReason::NoApplication, true).await);
    });
}

#[test]
fn retry_buffer_is_dropped_after_timeout() {
    run(async {
        let fixture = TunnelFixture::new(|mut stream: TcpStream| async move {
            let _ = stream.read_to_end(&mut Vec::new()).await;
        });
        let (mut app, _running) = fixture.connect().await;
        let kept = || {
            let state = fixture.near.state.borrow();
            state.streams[&1].unanswered.as_ref().map(BytesMut::len)
        };
        // Send one byte every ten seconds, which keeps the stream active without triggering a credit grant.
        for (sent, expected) in [(1, Some(1)), (2, Some(2)), (3, None)] {
            fixture.tick.set(10 * sent);
            app.write_all(b"x").await.unwrap();
            while fixture.near.state.borrow().streams[&1].sent < u64::from(sent) {
                tokio::task::yield_now().await;
            }
            fixture.near.check_timeouts(0);
            assert_eq!(kept(), expected);
            while fixture.near.state.borrow().pinged.is_some() {
                tokio::task::yield_now().await;
            }
        }
    });
}

#[test]
fn draining_tunnel_closes_after_last_stream() {
    run(async {
        let fixture = TunnelFixture::new(echo);
        let (mut app, outcome) = fixture.connect().await;
        app.write_all(b"before").await.unwrap();
        let mut six = [0; 6];
        app.read_exact(&mut six).await.unwrap();
        fixture.far.drain(ResetReason::Drained);
        while fixture.near.has_room() {
            tokio::task::yield_now().await;
        }
        app.write_all(b"after!").await.unwrap();
        app.read_exact(&mut six).await.unwrap();
        assert_eq!(&six, b"after!");
        app.shutdown().await.unwrap();
        assert_eq!(outcome.await.unwrap().reset, None);
        while fixture.near.ended().is_none() {
            tokio::task::yield_now().await;
        }
    });
}

#[test]
fn stream_opened_before_goaway_arrives_is_served() {
    run(async {
        let fixture = TunnelFixture::new(echo);
        let (mut app, ours) = pair().await;
        // The near side opens the stream before it receives the GOAWAY.
        fixture.far.drain(ResetReason::Drained);
        let Ok(stream) = fixture.near.open(ours.into()) else {
            panic!("no room")
        };
        let outcome = tokio::task::spawn_local(stream);
        app.write_all(b"late").await.unwrap();
        app.shutdown().await.unwrap();
        let mut received = Vec::new();
        app.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"late");
        assert_eq!(outcome.await.unwrap().reset, None);
        while fixture.far.ended().is_none() {
            tokio::task::yield_now().await;
        }
    });
}

#[test]
fn connection_loss_resets_all_streams() {
    run(async {
        let (a, b) = tokio::io::duplex(1_024);
        let (near, driver) = Tunnel::new(a, TunnelSide::Opener, tick());
        let driving = tokio::task::spawn_local(driver);
        let (_app, ours) = pair().await;
        let Ok(stream) = near.open(ours.into()) else {
            panic!("no room")
        };
        drop(b);
        assert_eq!(stream.await.reset, Some(ResetReason::Lost));
        assert_eq!(driving.await.unwrap(), ResetReason::Lost);
    });
}

/// Simulates an outage. Returns the times in seconds at which the tunnel sends a ping, resets the request, and resets
/// the idle stream.
fn outage(has_request: bool, is_removed: bool, setting: u32) -> [Option<u32>; 3] {
    let tick = tick();
    let (tunnel, _driver) = Tunnel::new((), TunnelSide::Opener, tick.clone());
    tunnel.set_outage_timeout(setting);
    let idle = tunnel.open_pipe().unwrap();
    let request = tunnel
        .open_pipe()
        .filter(|_| has_request)
        .inspect(StreamPipe::expect_response);
    tunnel.state.borrow_mut().out.clear();
    if is_removed {
        tunnel.drain(ResetReason::Drained);
    }
    let mut times = [None; 3];
    for second in 1..3_000 {
        tick.set(second);
        tunnel.check_timeouts(0);
        let has_sent = !tunnel.state.borrow().out.is_empty();
        let events = [
            has_sent,
            request.as_ref().and_then(StreamPipe::reset).is_some(),
            idle.reset().is_some(),
        ];
        for (time, has_happened) in times.iter_mut().zip(events) {
            *time = time.or(has_happened.then_some(second));
        }
    }
    times
}

#[test]
fn outage_fails_requests_quickly_but_keeps_idle_streams() {
    let ping = PING_AFTER_SECONDS;
    assert_eq!(
        outage(true, false, 0),
        [ping, ping + OVERDUE_SECONDS, ping + 2 * OUTAGE_SECONDS].map(Some)
    );
    assert_eq!(
        outage(true, true, 600),
        [ping, ping + REMOVED_OVERDUE_SECONDS, ping + 720].map(Some)
    );
    // An idle tunnel sends nothing until the outage timeout, so that data sent after an outage is not stuck behind a
    // retransmission.
    assert_eq!(outage(false, true, 30), [Some(30), None, Some(90)]);
}

#[test]
fn small_message_overtakes_blocked_bulk_transfer() {
    let (tunnel, _driver) = Tunnel::new((), TunnelSide::Opener, tick());
    let mut bulk = tunnel.open_pipe().unwrap();
    let mut small = tunnel.open_pipe().unwrap();
    let is_taken = |pipe: &mut StreamPipe, size| {
        Pin::new(pipe)
            .poll_write(&mut Context::from_waker(Waker::noop()), &vec![0; size])
            .is_ready()
    };
    assert!(is_taken(&mut bulk, OUT_HIGH_BYTES));
    assert!(!is_taken(&mut bulk, OUT_HIGH_BYTES));
    assert!(is_taken(&mut small, 500));
}

#[test]
fn transfer_on_high_latency_link_needs_few_round_trips() {
    run(async {
        tokio::time::pause();
        let (a, b) = long_link(Duration::from_millis(40));
        let accept = Box::new(|tunnel: &Tunnel, id| {
            let mut pipe = tunnel.pipe(id);
            tokio::task::spawn_local(async move { pipe.write_all(&vec![0; 40 << 20]).await });
        });
        let (near, driver) = Tunnel::new(a, TunnelSide::Opener, tick());
        tokio::task::spawn_local(driver);
        tokio::task::spawn_local(Tunnel::new(b, TunnelSide::Acceptor(accept), tick()).1);
        let began = Instant::now();
        near.open_pipe()
            .unwrap()
            .read_exact(&mut vec![0; 40 << 20])
            .await
            .unwrap();
        // Elapsed time is simulated. A fixed 1 MiB window would need more than 40 round trips.
        let round_trips = began.elapsed().as_millis() / 80;
        assert!(round_trips <= 12, "{round_trips}");
    });
}

#[test]
fn idle_timeout_resets_only_idle_streams() {
    run(async {
        let fixture = TunnelFixture::new(echo);
        let (mut busy, _running) = fixture.connect().await;
        let (_idle, outcome) = fixture.connect().await;
        fixture.tick.set(5);
        busy.write_all(b"x").await.unwrap();
        let mut one = [0; 1];
        busy.read_exact(&mut one).await.unwrap();
        fixture.tick.set(8);
        fixture.near.check_timeouts(8);
        assert_eq!(outcome.await.unwrap().reset, Some(ResetReason::Idle));
        assert_eq!(fixture.near.streams(), 1);
    });
}

/// Sends invalid frames to a tunnel, which is the opener if `opens` is true. Returns the reason why the tunnel closed.
async fn send_invalid_frames(opens: bool, frames: &[TunnelFrame<'_>]) -> ResetReason {
    let (a, mut b): (_, DuplexStream) = tokio::io::duplex(256 * 1024);
    let side = if opens {
        TunnelSide::Opener
    } else {
        TunnelSide::Acceptor(Box::new(|_, _| ()))
    };
    let (near, driver) = Tunnel::new(a, side, tick());
    let driving = tokio::task::spawn_local(driver);
    if opens {
        let (_app, ours) = pair().await;
        let Ok(stream) = near.open(ours.into()) else {
            panic!("no room")
        };
        tokio::task::spawn_local(stream);
    }
    let mut out = BytesMut::new();
    for frame in frames {
        wire::encode(frame.clone(), &mut out);
    }
    b.write_all(&out).await.unwrap();
    driving.await.unwrap()
}

#[test]
fn protocol_violation_closes_tunnel() {
    use TunnelFrame::{Credit, Data, Fin, Open};
    let much: &[u8] = &[0; WINDOW as usize + 1];
    let open = |stream| Open {
        stream,
        window: 5,
        port: None,
    };
    let cases: &[(bool, &[TunnelFrame<'_>])] = &[
        (
            false,
            &[
                open(1),
                Data {
                    stream: 1,
                    bytes: much,
                },
            ],
        ),
        (false, &[open(2), open(1)]),
        (
            false,
            &[Data {
                stream: 1,
                bytes: b"x",
            }],
        ),
        (
            true,
            &[Data {
                stream: 9,
                bytes: b"x",
            }],
        ),
        (
            true,
            &[
                Fin { stream: 1 },
                Data {
                    stream: 1,
                    bytes: b"x",
                },
            ],
        ),
        (true, &[open(2)]),
        (
            true,
            &[Credit {
                stream: 1,
                bytes: u32::MAX,
            }],
        ),
        (
            true,
            &[Credit {
                stream: 1,
                bytes: 0,
            }],
        ),
    ];
    run(async move {
        for (number, (opens, frames)) in cases.iter().enumerate() {
            let ended =
                tokio::time::timeout(Duration::from_secs(20), send_invalid_frames(*opens, frames));
            assert_eq!(ended.await, Ok(ResetReason::Protocol), "case {number}");
        }
    });
}

#[test]
fn unresponsive_tunnel_accepts_no_new_streams() {
    run(async {
        let (a, _silent) = tokio::io::duplex(4_096);
        let tick = tick();
        let (near, driver) = Tunnel::new(a, TunnelSide::Opener, tick.clone());
        let driving = tokio::task::spawn_local(driver);
        let (_app, ours) = pair().await;
        let Ok(stream) = near.open(ours.into()) else {
            panic!("no room")
        };
        for (second, has_room) in [(1, true), (2, true), (3, false)] {
            tick.set(second);
            near.check_timeouts(0);
            assert_eq!(near.has_room(), has_room, "second {second}");
        }
        // Open streams continue, unless the endpoint is removed from the configuration.
        assert_eq!(near.ended(), None);
        near.drain(ResetReason::Drained);
        tick.set(1 + REMOVED_OVERDUE_SECONDS);
        near.check_timeouts(0);
        assert_eq!(stream.await.reset, Some(ResetReason::Lost));
        assert_eq!(driving.await.unwrap(), ResetReason::Lost);
    });
}

#[test]
fn peer_that_sends_without_reading_is_disconnected() {
    run(async {
        let (a, mut b) = tokio::io::duplex(4_096);
        let refuse = Box::new(|tunnel: &Tunnel, id: u32| tunnel.refuse(id, ResetReason::Denied));
        let (_near, driver) = Tunnel::new(a, TunnelSide::Acceptor(refuse), tick());
        let driving = tokio::task::spawn_local(driver);
        let mut out = BytesMut::new();
        for stream in 1..200_000 {
            let open = TunnelFrame::Open {
                stream,
                window: 5,
                port: None,
            };
            wire::encode(open, &mut out);
        }
        let asking = tokio::task::spawn_local(async move {
            let _ = b.write_all(&out).await;
            std::future::pending::<()>().await;
            drop(b);
        });
        assert_eq!(driving.await.unwrap(), ResetReason::Protocol);
        asking.abort();
    });
}

#[test]
fn unused_tunnel_is_closed_after_timeout() {
    run(async {
        let fixture = TunnelFixture::new(echo);
        let (mut app, outcome) = fixture.connect().await;
        app.shutdown().await.unwrap();
        outcome.await.unwrap();
        fixture.tick.set(EMPTY_AFTER_SECONDS - 1);
        // Pretend that the peer sent data recently, so that no ping is triggered.
        fixture.near.state.borrow_mut().last_received = EMPTY_AFTER_SECONDS - 1;
        fixture.near.check_timeouts(0);
        assert!(fixture.near.has_room());
        fixture.tick.set(EMPTY_AFTER_SECONDS);
        fixture.near.check_timeouts(0);
        while fixture.near.ended().is_none() {
            tokio::task::yield_now().await;
        }
    });
}

/// A waker that records the order in which streams are woken.
struct WokenStream(u32, Arc<Mutex<Vec<u32>>>);

impl Wake for WokenStream {
    fn wake(self: Arc<Self>) {
        self.1.lock().unwrap().push(self.0);
    }
}

#[test]
fn blocked_streams_are_woken_round_robin() {
    let (tunnel, _driver) = Tunnel::new((), TunnelSide::Opener, tick());
    let mut state = tunnel.state.borrow_mut();
    let woken = Arc::default();
    for id in 1..=4 {
        let mut slot = StreamState::new(WINDOW, 0);
        slot.waker = Some(Arc::new(WokenStream(id, Arc::clone(&woken))).into());
        state.streams.insert(id, slot);
    }
    for (last_sender, expected) in [(0, [1, 2, 3, 4]), (2, [3, 4, 1, 2]), (4, [1, 2, 3, 4])] {
        state.held_back.extend(1..=4);
        state.last_sender = last_sender;
        state.release();
        assert_eq!(std::mem::take(&mut *woken.lock().unwrap()), expected);
    }
}
