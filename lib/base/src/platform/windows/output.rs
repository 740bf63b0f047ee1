//! Writes to standard output with a time limit.
//!
//! Windows cannot poll a pipe or a console for writability, and a console blocks its writers while the user selects
//! text. A thread therefore performs the writes.

use std::io::{self, Write};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Time to wait for a write to complete, so that the last line is not lost when the process exits.
const WRITE_WAIT: Duration = Duration::from_millis(100);

pub trait OutputStream: Write + Send + 'static {}

impl<W: Write + Send + 'static> OutputStream for W {}

pub struct PolledOutput<W> {
    shared: Arc<SharedWrite>,
    output: PhantomData<fn(W)>,
}

#[derive(Default)]
struct SharedWrite {
    state: Mutex<WriteState>,
    changed: Condvar,
}

#[derive(Default)]
struct WriteState {
    /// The bytes that the thread is writing. Empty while the thread is idle.
    pending: Vec<u8>,
    failure: Option<io::Error>,
    is_closed: bool,
}

impl<W: OutputStream> PolledOutput<W> {
    pub fn new(output: W) -> io::Result<Self> {
        let shared = Arc::new(SharedWrite::default());
        let for_thread = shared.clone();
        std::thread::Builder::new()
            .name("weft-output".to_owned())
            .spawn(move || for_thread.write_until_closed(output))?;
        Ok(Self {
            shared,
            output: PhantomData,
        })
    }

    #[must_use]
    pub fn wait_until_writable(&self, timeout: Duration) -> bool {
        let mut state = self.shared.state.lock();
        let is_busy = |state: &mut WriteState| !state.pending.is_empty();
        self.shared
            .changed
            .wait_while_for(&mut state, is_busy, timeout);
        state.pending.is_empty()
    }

    pub fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        {
            let mut state = self.shared.state.lock();
            if !state.pending.is_empty() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            state.pending.extend_from_slice(bytes);
        }
        self.shared.changed.notify_all();
        let _ = self.wait_until_writable(WRITE_WAIT);
        let failure = self.shared.state.lock().failure.take();
        failure.map_or(Ok(bytes.len()), Err)
    }
}

impl<W> Drop for PolledOutput<W> {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.shared.changed.notify_all();
    }
}

impl SharedWrite {
    fn write_until_closed(&self, mut output: impl Write) {
        loop {
            let mut state = self.state.lock();
            let is_idle = |state: &mut WriteState| state.pending.is_empty() && !state.is_closed;
            self.changed.wait_while(&mut state, is_idle);
            if state.pending.is_empty() {
                return;
            }
            let bytes = state.pending.clone();
            drop(state);
            let written = output.write_all(&bytes).and_then(|()| output.flush());
            let mut state = self.state.lock();
            state.pending.clear();
            state.failure = written.err();
            self.changed.notify_all();
        }
    }
}

pub fn write_unbuffered(mut output: impl Write, bytes: &[u8]) -> io::Result<usize> {
    output.write_all(bytes)?;
    output.flush()?;
    Ok(bytes.len())
}
