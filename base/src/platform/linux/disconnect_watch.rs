//! Notices that the clients of unread connections have left.
//!
//! The runtime's poller would also report all data that they send, which takes several percent of the CPU during a flood.
//!
//! Owns: an epoll instance that reports only closed and reset connections.
//! Never: reads or closes a connection.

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

/// Maximum number of events that one system call returns.
const EVENTS_MAX: usize = 256;

/// Watches connections while [`Self::run`] is polled.
pub struct DisconnectWatch {
    epoll: AsyncFd<OwnedFd>,
    next_ticket: AtomicU64,
    /// By ticket. Dropping the sender reports that the client has left.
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

    /// Ends only with an error. Cancel-safe.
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

    /// Waits until the client has closed or reset the connection. hyper would drop its request in both cases.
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
            // The kernel's limit of watches is reached. hyper notices the end when the connection's turn has come.
            Err(_) => pending().await,
        }
    }
}

/// Ends the watch of a connection when it is dropped.
struct WatchedConnection<'a> {
    watch: &'a DisconnectWatch,
    stream: &'a TcpStream,
    ticket: u64,
}

impl Drop for WatchedConnection<'_> {
    fn drop(&mut self) {
        let is_open = self.watch.watched.lock().remove(&self.ticket).is_some();
        // Closing the others removes them.
        if is_open {
            // An error means that it was never added.
            let _ = epoll::delete(&self.watch.epoll, self.stream);
        }
    }
}
