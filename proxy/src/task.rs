//! Starts the threads and tasks that serve connections and streams.

use std::io;
use std::thread::JoinHandle;

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

/// Spawns a thread with a dedicated runtime, which is passed to `run`. Uses a `LocalRuntime`, because with a `LocalSet`
/// each event would pass through two schedulers.
///
/// # Errors
/// Returns an error if the thread or its runtime cannot be created.
pub(crate) fn spawn_runtime(
    name: String,
    run: impl FnOnce(LocalRuntime) + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    // A `LocalRuntime` is not `Send`, so the new thread builds it and reports any error over a channel.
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

/// Like [`tokio::task::spawn_local`], but boxes the future and discards the handle. The runtime copies a task several
/// times during spawn and completion, and connection futures can be several KiB in size.
pub(crate) fn spawn_boxed(future: impl Future<Output = ()> + 'static) {
    tokio::task::spawn_local(Box::pin(future));
}
