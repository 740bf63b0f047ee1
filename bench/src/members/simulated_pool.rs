//! Simulates thousands of gossip members in this process, each with its own loopback address.
//!
//! Real members would each store the full member list, and 10,000 such lists do not fit in one machine's memory.
//! Simulated members are therefore stateless: a new `GossipCore` handles each datagram. Only the first member stores
//! the list, for real members that join through it. Simulated members neither probe other members nor relay updates.

use std::cell::RefCell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::spawn_local;
use weft_gossip::GossipCoreConfig;
use weft_gossip::config::DATAGRAM_MAX_BYTES;
use weft_gossip::core::{GossipAction, GossipCore};
use weft_gossip::keyring::FrameCipher;
use weft_proto::ids::uuid_from_random_bits;

const DATACENTER: &str = "dc1";
/// The time at which all cores start.
const START: Duration = Duration::ZERO;

/// Simulated members, numbered from 0. They run until the current `LocalSet` is dropped.
pub(crate) struct SimulatedPool {
    count: u16,
    /// The state that the first real member sent when it joined.
    real_member: Rc<RefCell<Option<Vec<u8>>>>,
}

impl SimulatedPool {
    /// Starts `count` simulated members. Real members join through `address(0)`.
    pub(crate) async fn start(count: u16) -> Result<Self> {
        let mut first = core(0)?;
        listen(0).await?;
        for number in 1..count {
            listen(number).await?;
            first.merge(START, address(number), core(number)?.sync_state(START))?;
        }
        let listener = TcpListener::bind(address(0)).await?;
        let real_member = Rc::new(RefCell::new(None));
        let joined = Rc::clone(&real_member);
        spawn_local(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // Other requests, such as for the member's clock, get no response.
                if let Ok(state) = exchange_states(stream, &mut first).await {
                    joined.borrow_mut().get_or_insert(state);
                }
            }
        });
        Ok(Self { count, real_member })
    }

    pub(crate) fn count(&self) -> u16 {
        self.count
    }

    /// Starts one more simulated member, and announces it to the first real member by gossip.
    pub(crate) async fn add_member(&mut self) -> Result<()> {
        let socket = listen(self.count).await?;
        let mut core = core(self.count)?;
        let state = self.real_member.borrow().clone();
        let state = state.context("no real member has joined")?;
        core.exchange(START, address(0), &state).outcome?;
        while send_datagrams(&mut core, &socket).await? == 0 {
            core.handle_timers(core.next_timer().context("the member has no timer")?);
        }
        self.count += 1;
        Ok(())
    }
}

/// Returns the name of a member. The number is zero-padded, so that names sort in numeric order.
pub(crate) fn name(number: u16) -> String {
    format!("simulated-{number:05}")
}

pub(crate) fn address(number: u16) -> SocketAddr {
    let [high, low] = number.to_be_bytes();
    SocketAddr::from((Ipv4Addr::new(127, 43, high, low), 8301))
}

/// Creates the gossip state of a member, with the tags of a client agent and an empty member list.
fn core(number: u16) -> Result<GossipCore> {
    // Hash the number so that IDs sort differently from names, as real IDs do. This makes lookups slower.
    let bits = BuildHasherDefault::<DefaultHasher>::default().hash_one(number);
    let id = uuid_from_random_bits(u128::from(bits) << 64 | u128::from(number));
    let mut config = GossipCoreConfig::new(&name(number), &id, DATACENTER, address(number));
    let tags = [
        ("role", "node"),
        ("dc", DATACENTER),
        ("id", &id),
        ("build", "0.0.0:simulated"),
        ("vsn", "2"),
        ("vsn_min", "2"),
        ("vsn_max", "3"),
        ("segment", ""),
    ];
    config.tags = tags.map(|(key, value)| (key.into(), value.into())).into();
    Ok(GossipCore::new(config, START, bits)?)
}

fn framing() -> FrameCipher {
    FrameCipher::new(DATACENTER, None, false, false)
}

fn open(frame: &[u8]) -> Result<Vec<u8>> {
    let body = framing().open(frame);
    body.map_err(|error| anyhow!("invalid frame: {}", error.reason()))
}

/// Opens the socket of a member, and answers its datagrams in a task.
async fn listen(number: u16) -> Result<Rc<UdpSocket>> {
    let socket = UdpSocket::bind(address(number)).await.with_context(|| {
        let address = address(number);
        format!("cannot listen at {address}; 10,000 members need `ulimit -n 20000`")
    })?;
    let socket = Rc::new(socket);
    let receiving = Rc::clone(&socket);
    spawn_local(async move {
        let Err(error) = answer_datagrams(number, &receiving).await;
        eprintln!("{} has stopped: {error:#}", name(number));
    });
    Ok(socket)
}

async fn answer_datagrams(number: u16, socket: &UdpSocket) -> Result<std::convert::Infallible> {
    let mut buffer = [0; DATAGRAM_MAX_BYTES];
    loop {
        let (length, from) = socket.recv_from(&mut buffer).await?;
        let mut core = core(number)?;
        core.handle_packet(START, from, &open(&buffer[..length])?);
        send_datagrams(&mut core, socket).await?;
    }
}

/// Sends the datagrams that the core has queued, and returns their number.
async fn send_datagrams(core: &mut GossipCore, socket: &UdpSocket) -> Result<usize> {
    let mut count = 0;
    while let Some(action) = core.poll() {
        if let GossipAction::Send { to, body } = action {
            socket.send_to(&framing().seal(&body)?, to).await?;
            count += 1;
        }
    }
    Ok(count)
}

/// Answers the first frame of a state exchange, and returns that frame.
async fn exchange_states(mut stream: TcpStream, core: &mut GossipCore) -> Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    let mut frame = Vec::new();
    let mut limited = (&mut stream).take(length.into());
    limited.read_to_end(&mut frame).await?;
    let request = open(&frame)?;
    let reply = core.exchange(START, stream.peer_addr()?, &request).frame;
    let reply = framing().seal(&reply.context("not a state exchange")?)?;
    stream.write_u32(u32::try_from(reply.len())?).await?;
    stream.write_all(&reply).await?;
    Ok(request)
}
