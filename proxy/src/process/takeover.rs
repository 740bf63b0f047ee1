//! Hands a proxy process over to a newer process without closing any connections.
//!
//! Implements both sides: the state that a process receives at startup, and the state that it passes to its successor.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;
use weft_base::platform::async_unix::{UnixListener, UnixStream};
use weft_base::platform::{self, AsFd as _, OwnedFd, UnixListener as StdListener};

use super::client::ProxyProcessClient;
use super::frames::{framed, invalid};
use super::serve::{ControlConnection, DRAIN_TIMEOUT, ProxyServer, TIME_LIMIT, next_request};
use super::{fd_passing, start};
use crate::control::{
    ApplyRequest, CommandResult, ControlMessageKind, ControlRequest, ControlRequestKind, HandOver,
    PassedListenerMessage, ReplaceRequest,
};
use crate::data_plane::DataPlane;
use crate::shard::PassedListener;

/// Timeout for the new process to complete the takeover.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);
const TAKE_OVER_ATTEMPTS: u32 = 3;
/// Maximum number of previous processes with open connections. At this limit, the next takeover drains the oldest
/// process.
const RETIRING_MAX: u32 = 4;

/// State with which a process starts.
pub(super) struct ProcessStartup {
    pub(super) control: StdListener,
    pub(super) is_managed: bool,
    pub(super) before: Option<PreviousProcess>,
}

/// State received from the process that is being replaced.
pub(super) struct PreviousProcess {
    pub(super) apply: ApplyRequest,
    pub(super) sockets: Vec<Vec<PassedListener>>,
    pub(super) link: platform::UnixStream,
}

impl ProcessStartup {
    pub(super) fn by_stdin() -> io::Result<Self> {
        let link = platform::standard_input_socket()?;
        Self::receive(link).map_err(|why| {
            invalid(&format!(
                "standard input is not a socket of an agent ({why}); agents start this command \
                 themselves"
            ))
        })
    }

    /// Takes over from the process listening at `path`. If there is no such process, starts listening at `path`.
    pub(super) fn at(path: &Path) -> io::Result<Self> {
        let mut attempts = TAKE_OVER_ATTEMPTS;
        loop {
            let Ok(mut link) = platform::UnixStream::connect(path) else {
                return Ok(Self {
                    control: weft_base::platform::listen_privately(path)?,
                    is_managed: true,
                    before: None,
                });
            };
            let request = ControlRequest {
                kind: Some(ControlRequestKind::Replace(ReplaceRequest::default())),
            };
            match link
                .write_all(&framed(&request))
                .and_then(|()| Self::receive(link))
            {
                // Retry, because a connecting agent may have displaced this connection.
                Err(_) if attempts > 0 => attempts -= 1,
                taken => {
                    return taken.map_err(|why| {
                        invalid(&format!(
                            "the process at {} does not hand over: {why}",
                            path.display()
                        ))
                    });
                }
            }
        }
    }

    fn receive(link: platform::UnixStream) -> io::Result<Self> {
        link.set_read_timeout(Some(TIME_LIMIT))?;
        let (what, control, sockets) = fd_passing::receive_sockets(&link)?;
        let before = what.applied.map(|apply| {
            Ok::<_, io::Error>(PreviousProcess {
                apply,
                sockets: by_shard(what.passed_sockets, sockets)?,
                link,
            })
        });
        Ok(Self {
            control: platform::unix_listener_from(control)?,
            is_managed: what.is_managed,
            before: before.transpose()?,
        })
    }
}

fn by_shard(
    passed_sockets: Vec<PassedListenerMessage>,
    sockets: Vec<OwnedFd>,
) -> io::Result<Vec<Vec<PassedListener>>> {
    let mut shards: Vec<Vec<PassedListener>> = Vec::new();
    for (listener, socket) in passed_sockets.into_iter().zip(sockets) {
        let shard = listener.shard as usize;
        // The sender has few shards, and lists them in order.
        if shard > shards.len() {
            return Err(invalid("the sockets are not in the order of their shards"));
        }
        if shard == shards.len() {
            shards.push(Vec::new());
        }
        shards[shard].push(PassedListener {
            address: crate::address::address_from_message(listener.address)?,
            namespace: (!listener.namespace.is_empty()).then(|| listener.namespace.into()),
            socket,
        });
    }
    Ok(shards)
}

impl ProxyServer {
    /// Starts serving on the inherited sockets, then connects to the previous process.
    pub(super) async fn take_over(&mut self, before: PreviousProcess) -> io::Result<()> {
        let clock = self.clock.clone();
        let seed = self.clock.wall().get();
        let plane = DataPlane::new(clock, seed).with_line_queue(self.outbox.clone());
        self.plane = plane.with_sockets(before.sockets);
        let (_, faults) = self.apply(before.apply).await?;
        // Abort the takeover if this process cannot start its threads, since the previous process is working.
        if let Some(fault) = faults.iter().find(|fault| fault.reason == "proxy.start") {
            return Err(invalid(&fault.detail));
        }
        before.link.set_nonblocking(true)?;
        let link = UnixStream::from_std(before.link)?;
        let connecting =
            ProxyProcessClient::connect(link, "", Arc::new(Notify::new()), self.outbox.clone());
        let (client, running, _) = connecting.await?;
        tracing::info!(
            proxy.version = %running.version,
            proxy.pid = running.pid,
            "took over the listeners of the previous proxy process"
        );
        self.previous = Some(client);
        Ok(())
    }

    /// Starts `program` and hands over to it. If `program` is empty, hands over to the sender of the request instead.
    pub(super) async fn replace(&mut self, control: &mut Option<UnixListener>, program: &Path) {
        let replaced = match control {
            Some(control) => self.hand_over(control, program).await,
            None => Err(invalid("another process has already taken over")),
        };
        let (error, link) = match replaced {
            Ok(link) => (String::new(), Some(link)),
            Err(why) => {
                tracing::error!(reason = "proxy.replace", error = %why, "the new proxy process could not take over");
                (why.to_string(), None)
            }
        };
        // Release the control socket, so that the agent's next connection reaches the new process.
        if link.is_some() {
            control.take();
        }
        self.send_message(ControlMessageKind::Done(CommandResult { error }))
            .await;
        if link.is_none() {
            return;
        }
        self.link = link;
        self.handle_request(ControlRequestKind::Hello(Default::default()))
            .await;
        self.plane.retire().await;
        self.is_draining = true;
    }

    /// Passes the sockets to the new process. Returns the connection that the new process will use to configure this
    /// process.
    async fn hand_over(
        &mut self,
        control: &UnixListener,
        program: &Path,
    ) -> io::Result<ControlConnection> {
        if self.count().await.retiring >= RETIRING_MAX
            && let Some(before) = &mut self.previous
        {
            tracing::warn!(
                reason = "proxy.retiring",
                "too many earlier proxy processes have open connections; ending the oldest"
            );
            let _ = before.drain_oldest(DRAIN_TIMEOUT).await;
        }
        let passed_sockets = self.plane.duplicate_listeners().await;
        let control = control.as_fd().try_clone_to_owned()?;
        let mut hand_over = HandOver {
            applied: Some(self.last_request().unwrap_or_default()),
            passed_sockets: Vec::new(),
            is_managed: self.is_managed,
        };
        for (shard, listeners) in passed_sockets.iter().enumerate() {
            hand_over
                .passed_sockets
                .extend(listeners.iter().map(|listener| {
                    PassedListenerMessage {
                        shard: shard as u32,
                        address: Some((&listener.address).into()),
                        namespace: listener
                            .namespace
                            .as_ref()
                            .map(|path| path.to_string_lossy().into_owned())
                            .unwrap_or_default(),
                    }
                }));
        }
        let (child, link) = if program.as_os_str().is_empty() {
            (
                None,
                self.link
                    .take()
                    .ok_or(io::ErrorKind::NotConnected)?
                    .into_blocking()?,
            )
        } else {
            start::successor(program).map(|(child, link)| (Some(child), link))?
        };
        let giving = tokio::task::spawn_blocking(move || {
            let sockets = passed_sockets
                .iter()
                .flatten()
                .map(|listener| listener.socket.as_fd());
            let sockets: Vec<_> = std::iter::once(control.as_fd()).chain(sockets).collect();
            fd_passing::send_sockets(&link, &hand_over, &sockets).map(|()| link)
        });
        let taking = async {
            let link = giving.await.map_err(io::Error::other)??;
            link.set_nonblocking(true)?;
            let mut link = ControlConnection::new(UnixStream::from_std(link)?);
            match next_request(Some(&mut link)).await {
                Ok(Some(ControlRequestKind::Hello(_))) => Ok(link),
                _ => Err(invalid("the new process ended immediately")),
            }
        };
        let taken = timeout(TAKEOVER_TIMEOUT, taking).await;
        let taken = taken.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        match taken {
            Ok(link) => {
                self.successor = child;
                self.is_replaced = true;
                Ok(link)
            }
            Err(why) => {
                if let Some(mut child) = child {
                    let _ = child.kill();
                    let _ = child.wait();
                }
                Err(why)
            }
        }
    }
}
