//! Maps console events and service controls to the signals that the rest of weft handles.
//!
//! | Signal | Source |
//! |---|---|
//! | `INT` | Ctrl-C |
//! | `TERM` | Ctrl-Break, closing the console, or a request to stop the service |
//! | `HUP` | the service control `paramchange` |
//! | `CHILD` | a timer, because Windows has no such event |
//!
//! The other signals never arrive.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::signal::windows::{CtrlBreak, CtrlC, CtrlClose, ctrl_break, ctrl_c, ctrl_close};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep};

const CHILD_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The listeners that receive signals from [`raise`].
static LISTENERS: Mutex<Vec<(Signal, mpsc::Sender<()>)>> = Mutex::new(Vec::new());
/// Number of console events that listeners have received.
static CONSOLE_EVENTS: AtomicU32 = AtomicU32::new(0);

/// A signal, with the number that it has on Linux.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signal(i32);

impl Signal {
    pub const HUP: Self = Self(1);
    pub const INT: Self = Self(2);
    pub const QUIT: Self = Self(3);
    pub const ABORT: Self = Self(6);
    pub const KILL: Self = Self(9);
    pub const USR1: Self = Self(10);
    pub const USR2: Self = Self(12);
    pub const ALARM: Self = Self(14);
    pub const TERM: Self = Self(15);
    pub const CHILD: Self = Self(17);
    pub const CONT: Self = Self(18);
    pub const STOP: Self = Self(19);
    pub const TSTP: Self = Self(20);
    pub const TTIN: Self = Self(21);
    pub const TTOU: Self = Self(22);
    pub const WINCH: Self = Self(28);

    #[must_use]
    pub const fn as_raw(self) -> i32 {
        self.0
    }
}

#[derive(Debug)]
pub struct SignalListener {
    raised: mpsc::Receiver<()>,
    source: SignalSource,
}

#[derive(Debug)]
enum SignalSource {
    None,
    Interrupt(CtrlC),
    Terminate(CtrlBreak, CtrlClose),
    Timer(Pin<Box<Sleep>>),
}

impl SignalListener {
    pub fn new(signal: Signal) -> io::Result<Self> {
        let source = match signal {
            Signal::INT => SignalSource::Interrupt(ctrl_c()?),
            Signal::TERM => SignalSource::Terminate(ctrl_break()?, ctrl_close()?),
            Signal::CHILD => SignalSource::Timer(Box::pin(tokio::time::sleep(CHILD_POLL_INTERVAL))),
            _ => SignalSource::None,
        };
        let (sender, raised) = mpsc::channel(1);
        let mut listeners = LISTENERS.lock();
        listeners.retain(|(_, sender)| !sender.is_closed());
        listeners.push((signal, sender));
        Ok(Self { raised, source })
    }

    pub async fn recv(&mut self) {
        std::future::poll_fn(|context| self.poll_recv(context)).await;
    }

    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.raised.poll_recv(context).is_ready() {
            return Poll::Ready(());
        }
        let is_console_event = match &mut self.source {
            SignalSource::None => false,
            SignalSource::Interrupt(ctrl_c) => ctrl_c.poll_recv(context).is_ready(),
            SignalSource::Terminate(ctrl_break, close) => {
                ctrl_break.poll_recv(context).is_ready() || close.poll_recv(context).is_ready()
            }
            SignalSource::Timer(timer) => {
                return timer.as_mut().poll(context).map(|()| {
                    timer.as_mut().reset(Instant::now() + CHILD_POLL_INTERVAL);
                });
            }
        };
        if !is_console_event {
            return Poll::Pending;
        }
        CONSOLE_EVENTS.fetch_add(1, Ordering::Relaxed);
        Poll::Ready(())
    }
}

/// Delivers a signal to this process. Returns `false` if nothing listens for the signal.
pub(super) fn raise(signal: Signal) -> bool {
    let mut is_delivered = false;
    for (wanted, sender) in &*LISTENERS.lock() {
        if *wanted == signal && !sender.is_closed() {
            // If the channel is full, the signal is already pending.
            let _ = sender.try_send(());
            is_delivered = true;
        }
    }
    is_delivered
}

pub(super) fn console_event_count() -> u32 {
    CONSOLE_EVENTS.load(Ordering::Relaxed)
}
