//! Measures the servers' cost of streaming views to 10,000 agents: memory, CPU time, and the time for a change to reach
//! every agent.
//!
//! The agents are simulated in this process and do not join the gossip pool, which `tests/sim/` covers.
//!
//! Source: `proto/weft/v1/agents.proto` and `views.proto`, whose field numbers this file repeats.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::{LocalSet, spawn_local};

use crate::change_board::ChangeBoard;
use crate::cluster::{BenchCluster, BenchSystem};
use crate::grpc::{self, GrpcCall};
use crate::procfs;
use crate::rows::{self, RowSink};
use crate::stopwatch::BenchStopwatch;

const AGENTS: u16 = 10_000;
/// Rate at which streams are opened. It stays below the limit of 200 per second for each of the three servers.
const OPENED_PER_SECOND: u16 = 500;
const OPEN_LIMIT: Duration = Duration::from_secs(60);
const CHANGES: u32 = 20;
const CHANGE_LIMIT: Duration = Duration::from_secs(30);
const CHANGE_PAUSE: Duration = Duration::from_millis(500);
const IDLE_WATCH: Duration = Duration::from_secs(10);
const SERVER_PORT: u16 = 8300;
const METHOD: &str = "/weft.v1.Views/Subscribe";
/// First byte of a connection, which identifies the client as an agent.
const AGENT: u8 = 3;
/// Protobuf tags of the `refused` and `part` fields, with which a server's message starts.
const REFUSED: u8 = 2 << 3 | 2;
const PART: u8 = 3 << 3 | 2;

pub(crate) async fn agents(
    system: &BenchSystem,
    hosts: &[IpAddr],
    data: &Path,
    found: RowSink<'_>,
) -> Result<()> {
    let cluster = BenchCluster::ready(system, hosts, data).await?;
    let leader = rows::leader(&cluster).await?;
    rows::register(&cluster, leader, 10).await?;
    let pids = cluster.pids();
    let count = usize::from(AGENTS);
    let board = Rc::new(ChangeBoard::default());
    let before = rss_kib(&pids)?;
    let measured = async {
        board.begin();
        let opening = BenchStopwatch::start();
        for number in 0..AGENTS {
            let server = SocketAddr::new(hosts[usize::from(number) % hosts.len()], SERVER_PORT);
            let board = Rc::clone(&board);
            spawn_local(async move {
                if let Err(error) = follow(number, server, &board).await {
                    board.fail(error.context(format!("the stream of agent {number}")));
                }
            });
            let due =
                Duration::from_secs(1) * (u32::from(number) + 1) / u32::from(OPENED_PER_SECOND);
            tokio::time::sleep(due.saturating_sub(opening.elapsed())).await;
        }
        board.wait_all(count, OPEN_LIMIT).await?;
        board.reset();

        let cpu = procfs::cpu_sum(&pids)?;
        let clock = BenchStopwatch::start();
        tokio::time::sleep(IDLE_WATCH).await;
        let idle = (procfs::cpu_sum(&pids)? - cpu).as_secs_f64() / clock.elapsed().as_secs_f64();
        let grown = rss_kib(&pids)? - before;
        let cpu = procfs::cpu_sum(&pids)?;
        for change in 1..=CHANGES {
            tokio::time::sleep(CHANGE_PAUSE).await;
            board.begin();
            rows::touch(&cluster, leader, 10, change).await?;
            board.wait_all(count, CHANGE_LIMIT).await?;
        }
        // This CPU time includes the bookmark messages that each agent receives every second.
        let cpu = (procfs::cpu_sum(&pids)? - cpu).as_secs_f64() * 1e6;
        let mut metrics = board.metrics();
        metrics.extend([
            (
                "cpu_us_per_op",
                cpu / f64::from(CHANGES) / f64::from(AGENTS),
            ),
            ("kib_per_agent", grown / f64::from(AGENTS)),
            ("idle_cpu_us_per_agent", 1e6 * idle / f64::from(AGENTS)),
        ]);
        anyhow::Ok(metrics)
    };
    let metrics = LocalSet::new().run_until(measured).await?;
    found(format!("agent.streams.{AGENTS}"), metrics);
    Ok(())
}

/// Subscribes to one service as an agent does, until the stream ends.
async fn follow(number: u16, server: SocketAddr, board: &ChangeBoard) -> Result<()> {
    let name = format!("stream-{number}");
    let stream = connect(number, server, &name).await?;
    let open = [grpc::field(1, name.as_bytes()), grpc::field(2, b"dc1")].concat();
    let mut call = GrpcCall::open(stream, METHOD, &grpc::field(1, &open)).await?;
    // Subscribe with topic ID 1 to a topic of kind 1, which is a service.
    let service = [vec![1 << 3, 1], grpc::field(2, b"svc10")].concat();
    let topic = [vec![1 << 3, 1], grpc::field(2, &service)].concat();
    call.send(&grpc::field(2, &topic))?;
    let mut seen = 0;
    loop {
        let message = call.receive().await?;
        match message.first() {
            Some(&PART) => board.receive(&mut seen),
            Some(&REFUSED) => bail!("refused: {}", String::from_utf8_lossy(&message)),
            _ => {}
        }
    }
}

/// Connects from a separate source address for each agent, because servers limit connections per address.
async fn connect(number: u16, server: SocketAddr, name: &str) -> Result<TcpStream> {
    let [high, low] = number.to_be_bytes();
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from((Ipv4Addr::new(127, 90, high, low), 0)))?;
    let mut stream = socket.connect(server).await?;
    stream.set_nodelay(true)?;
    let greeting = [grpc::field(1, b"dc1"), grpc::field(2, name.as_bytes())].concat();
    stream.write_u8(AGENT).await?;
    stream.write_u32(u32::try_from(greeting.len())?).await?;
    stream.write_all(&greeting).await?;
    let length = stream.read_u32().await?;
    let mut welcome = vec![0; usize::try_from(length.min(4_096))?];
    stream.read_exact(&mut welcome).await?;
    match grpc::contents(&welcome, 1).first() {
        Some(error) => bail!("refused: {}", String::from_utf8_lossy(error)),
        None => Ok(stream),
    }
}

/// Returns the total resident memory of the processes.
fn rss_kib(pids: &[u32]) -> Result<f64> {
    let mut sum = 0;
    for pid in pids {
        sum += procfs::memory(*pid)?.rss_kib;
    }
    #[expect(clippy::cast_precision_loss, reason = "sizes far below 2^52")]
    Ok(sum as f64)
}
