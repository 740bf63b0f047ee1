//! Starts the threads and tasks that serve connections and streams.

use std::io;
use std::thread::JoinHandle;

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

/// Starts a thread that passes a runtime of its own to `run`. With a `LocalSet` instead, each event would pass through two
/// schedulers.
///
/// # Errors
/// The system provides no thread or no event queue.
pub(crate) fn spawn_runtime(
    name: String,
    run: impl FnOnce(LocalRuntime) + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    // Such a runtime cannot be moved to another thread, so the new one has to report whether it could be built.
    let (failure, failed) = std::sync::mpsc::sync_channel(1);
    let thread = std::thread::Builder::new().name(name).spawn(move || {
        let mut builder = Builder::new_current_thread();
        match builder.enable_all().build_local(LocalOptions::default()) {
            Ok(runtime) => {
                drop(failure);
                run(runtime);
            }
            Err(error) => drop(failure.send(error)),
        }
    })?;
    failed.recv().map_or(Ok(thread), Err)
}

/// Like [`tokio::task::spawn_local`], for a task without a result. The future is boxed, because the runtime copies a task
/// several times when it starts and ends, and those that serve connections can have several KiB.
pub(crate) fn spawn_boxed(future: impl Future<Output = ()> + 'static) {
    tokio::task::spawn_local(Box::pin(future));
}
