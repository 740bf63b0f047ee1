//! Measures the view streams of 10,000 agents, as far as the servers are concerned: memory, CPU time, and how long a change
//! needs to reach all of them.
//!
//! Owns: the agents' side of the streams, in this process. Never: joins the gossip pool (`sim/` does).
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
/// Each of the three servers admits 200 new streams per second.
const OPENED_PER_SECOND: u16 = 500;
const OPEN_LIMIT: Duration = Duration::from_secs(60);
const CHANGES: u32 = 20;
const CHANGE_LIMIT: Duration = Duration::from_secs(30);
const CHANGE_PAUSE: Duration = Duration::from_millis(500);
const IDLE_WATCH: Duration = Duration::from_secs(10);
const SERVER_PORT: u16 = 8300;
const METHOD: &str = "/weft.v1.Views/Subscribe";
/// First byte of an agent's connection.
const AGENT: u8 = 3;
/// First bytes of the messages that a server sends: the tags of `refused` and `part`.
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
        // Includes the bookmarks that each agent receives every second.
        let cpu = (procfs::cpu_sum(&pids)? - cpu).as_secs_f64() * 1e6;
        let mut figures = board.figures();
        figures.extend([
            (
                "cpu_us_per_op",
                cpu / f64::from(CHANGES) / f64::from(AGENTS),
            ),
            ("kib_per_agent", grown / f64::from(AGENTS)),
            ("idle_cpu_us_per_agent", 1e6 * idle / f64::from(AGENTS)),
        ]);
        anyhow::Ok(figures)
    };
    let figures = LocalSet::new().run_until(measured).await?;
    found(format!("agent.streams.{AGENTS}"), figures);
    Ok(())
}

/// Follows one service as an agent does, until the stream ends.
async fn follow(number: u16, server: SocketAddr, board: &ChangeBoard) -> Result<()> {
    let name = format!("stream-{number}");
    let stream = connect(number, server, &name).await?;
    let open = [grpc::field(1, name.as_bytes()), grpc::field(2, b"dc1")].concat();
    let mut call = GrpcCall::open(stream, METHOD, &grpc::field(1, &open)).await?;
    // Kind 1 is a service; the topic has the id 1.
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

/// Connects from an address of the agent's own: servers limit the connections of each address.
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

/// Resident memory of all processes.
fn rss_kib(pids: &[u32]) -> Result<f64> {
    let mut sum = 0;
    for pid in pids {
        sum += procfs::memory(*pid)?.rss_kib;
    }
    #[expect(clippy::cast_precision_loss, reason = "sizes far below 2^52")]
    Ok(sum as f64)
}
