//! Detects client disconnects on connections that are not currently being read.
//!
//! Uses a dedicated epoll instance that reports only closed and reset connections. The runtime's poller would also wake
//! for incoming data, which costs several percent of CPU during a flood. The connections are never read or closed here.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::oneshot;

use crate::platform::register_readable;

/// Maximum number of events fetched per `epoll_wait` call.
const EVENTS_MAX: usize = 256;

/// Watches connections for client disconnects. Makes progress only while [`Self::run`] is being polled.
pub struct DisconnectWatch {
    epoll: AsyncFd<OwnedFd>,
    next_ticket: AtomicU64,
    /// One sender per watched connection, keyed by ticket. Dropping the sender signals that the client has
    /// disconnected.
    watched: Mutex<BTreeMap<u64, oneshot::Sender<()>>>,
}

impl DisconnectWatch {
    pub fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        Ok(Self {
            epoll: register_readable(epoll)?,
            next_ticket: AtomicU64::new(0),
            watched: Mutex::default(),
        })
    }

    /// Processes disconnect events, returning only on error. Cancel-safe.
    pub async fn run(&self) -> io::Result<()> {
        loop {
            self.epoll
                .async_io(Interest::READABLE, |_| self.report())
                .await?;
        }
    }

    fn report(&self) -> io::Result<()> {
        let mut events = Vec::with_capacity(EVENTS_MAX);
        epoll::wait(
            &self.epoll,
            spare_capacity(&mut events),
            Some(&Timespec::default()),
        )?;
        let mut watched = self.watched.lock();
        for event in &events {
            watched.remove(&{ event.data }.u64());
        }
        match events.len() {
            EVENTS_MAX.. => Ok(()),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Waits until the client closes or resets the connection. hyper would drop the request in either case.
    pub async fn client_left(&self, stream: &TcpStream) {
        let ticket = self.next_ticket.fetch_add(1, Ordering::Relaxed);
        let (sender, left) = oneshot::channel();
        self.watched.lock().insert(ticket, sender);
        let _watched = WatchedConnection {
            watch: self,
            stream,
            ticket,
        };
        let flags = EventFlags::RDHUP | EventFlags::ONESHOT;
        match epoll::add(&self.epoll, stream, EventData::new_u64(ticket), flags) {
            Ok(()) => left.await.unwrap_or_default(),
            // The kernel's limit on epoll watches has been reached. hyper will detect the disconnect once it reads from
            // the connection.
            Err(_) => pending().await,
        }
    }
}

/// Guard that stops watching a connection when dropped.
struct WatchedConnection<'a> {
    watch: &'a DisconnectWatch,
    stream: &'a TcpStream,
    ticket: u64,
}

impl Drop for WatchedConnection<'_> {
    fn drop(&mut self) {
        let is_open = self.watch.watched.lock().remove(&self.ticket).is_some();
        // Deregister only connections that are still open. A disconnected socket is removed from epoll when it is
        // closed.
        if is_open {
            // An error means that the connection was never registered.
            let _ = epoll::delete(&self.watch.epoll, self.stream);
        }
    }
}
