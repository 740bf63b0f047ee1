//! Runs a process for a check or a watch handler in its own process group, so that its children can be killed with it.
//!
//! This module captures the output, enforces the time and output limits, and holds a permit until the process has
//! exited. The caller decides whether the process may run and interprets the exit code.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio_util::task::AbortOnDropHandle;
use weft_base::platform::{self, PipeReceiver, ProcessGroup, Signal};

use super::output_tail::OutputTail;

/// Size of the read buffer: the capacity of a Linux pipe.
const READ_BYTES: usize = 65_536;
/// Maximum time to wait for a killed process to exit before its result is returned.
const REAP_WAIT: Duration = Duration::from_secs(1);

/// Outcome of running a process.
#[derive(Debug)]
pub enum ProcessOutcome {
    /// The process exited. The exit code is `None` if the process was terminated by a signal.
    Exited(Option<i32>, OutputTail),
    /// The process group was killed because the time limit was reached.
    TimedOut(OutputTail),
    /// The process group was killed because it wrote too much output.
    TooMuchOutput(OutputTail),
    /// The process could not be started or its output could not be read.
    NotStarted(io::Error),
}

/// Runs `args` with the agent's environment and an empty stdin, capturing stdout and stderr through a single pipe.
/// Waits until the process has exited and all of its children have closed the pipe. Dropping the future kills the
/// process group.
///
/// At most `output_max` bytes of output are kept. `permit` is dropped only once the process has exited, even if this
/// future is dropped earlier. A process that is stuck in the kernel and cannot be killed keeps its permit.
pub(super) async fn run<S: Send + 'static>(
    args: &[String],
    limit: Duration,
    output_max: usize,
    permit: S,
) -> ProcessOutcome {
    let job = ProcessSpec {
        args,
        stdin: None,
        env: &[],
        limit,
        output_max,
    };
    run_process(job, permit).await
}

/// A process to run.
pub struct ProcessSpec<'a> {
    /// Program and arguments.
    pub args: &'a [String],
    /// Data for stdin; empty if `None`. The process may ignore it.
    pub stdin: Option<Bytes>,
    /// Variables to add to the agent's environment.
    pub env: &'a [(&'a str, &'a str)],
    pub limit: Duration,
    /// Maximum bytes of output to keep.
    pub output_max: usize,
}

/// Like `run`, but also supports stdin and additional environment variables.
pub async fn run_process<S: Send + 'static>(job: ProcessSpec<'_>, permit: S) -> ProcessOutcome {
    let mut tail = OutputTail::new(job.output_max);
    let (mut child, mut output, group) = match start(&job) {
        Ok(started) => started,
        Err(error) => return ProcessOutcome::NotStarted(error),
    };
    let feeding = child.stdin.take().map(|mut stdin| {
        let data = job.stdin.unwrap_or_default();
        // A write error means that the process closed stdin without reading all of it, which is not a failure.
        AbortOnDropHandle::new(tokio::spawn(
            async move { drop(stdin.write_all(&data).await) },
        ))
    });
    // Variables are dropped in reverse order, so `group` kills the processes before `process` waits for them to exit.
    let mut process = ProcessWithPermit(Some((child, permit)));
    let group = group;
    let followed = follow(process.child(), &mut output, &mut tail);
    let end = tokio::time::timeout(job.limit, followed).await;
    drop(feeding);
    match end {
        Ok(Ok(Some(status))) => {
            group.keep();
            let code = status.code();
            if let (None, Some(signal)) = (code, platform::terminating_signal(status)) {
                tail.push(format!("killed by signal {signal}").as_bytes());
            }
            ProcessOutcome::Exited(code, tail)
        }
        Ok(Ok(None)) => {
            kill_and_wait(group, process).await;
            ProcessOutcome::TooMuchOutput(tail)
        }
        Ok(Err(error)) => {
            kill_and_wait(group, process).await;
            ProcessOutcome::NotStarted(error)
        }
        Err(_) => {
            kill_and_wait(group, process).await;
            ProcessOutcome::TimedOut(tail)
        }
    }
}

fn start(job: &ProcessSpec<'_>) -> io::Result<(Child, PipeReceiver, ProcessGroupGuard)> {
    let (program, rest) = job
        .args
        .split_first()
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "no program"))?;
    let (reader, writer) = platform::output_pipe()?;
    let mut command = Command::from(platform::program_command(program, rest));
    command
        .envs(job.env.iter().copied())
        .stdin(if job.stdin.is_some() {
            Stdio::piped()
        } else {
            Stdio::null()
        })
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .kill_on_drop(true);
    // Use a new process group, so that any child processes can be killed together with the command.
    let (child, group) = ProcessGroup::spawn(&mut command)?;
    Ok((child, reader, ProcessGroupGuard(Some(group))))
}

/// Reads the output until EOF, then waits for the process to exit. Returns `None` if the output exceeds the size limit.
async fn follow(
    child: &mut Child,
    output: &mut PipeReceiver,
    tail: &mut OutputTail,
) -> io::Result<Option<ExitStatus>> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match output.read(&mut buffer).await? {
            0 => return child.wait().await.map(Some),
            read => tail.push(&buffer[..read]),
        }
        if tail.exceeds_limit() {
            return Ok(None);
        }
    }
}

async fn kill_and_wait<S: Send + 'static>(
    group: ProcessGroupGuard,
    mut process: ProcessWithPermit<S>,
) {
    drop(group);
    // If the process is still running after the timeout, `ProcessWithPermit` waits for it in the background on drop.
    let _ = tokio::time::timeout(REAP_WAIT, process.child().wait()).await;
}

/// A process and its permit. The permit is released only after the process has exited.
struct ProcessWithPermit<S: Send + 'static>(Option<(Child, S)>);

impl<S: Send + 'static> ProcessWithPermit<S> {
    fn child(&mut self) -> &mut Child {
        let (child, _) = self.0.as_mut().expect("taken only when dropped");
        child
    }
}

impl<S: Send + 'static> Drop for ProcessWithPermit<S> {
    fn drop(&mut self) {
        let Some((mut child, permit)) = self.0.take() else {
            return;
        };
        if !matches!(child.try_wait(), Ok(None)) {
            return;
        }
        // If there is no runtime, the agent is shutting down and does not need to wait.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(hold_permit_until(permit, async move {
                child.wait().await.map(drop)
            }));
        }
    }
}

/// Holds `permit` until the future `exit_future` completes.
async fn hold_permit_until<S>(permit: S, exit_future: impl Future<Output = io::Result<()>>) {
    if let Err(error) = exit_future.await {
        tracing::debug!(%error, "cannot wait for the process of a check to exit");
    }
    drop(permit);
}

/// Kills the whole process group when dropped.
struct ProcessGroupGuard(Option<ProcessGroup>);

impl ProcessGroupGuard {
    /// Disarms the guard. Used when the process exited normally, because it may have left background processes running
    /// on purpose.
    fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(group) = self.0.take()
            && let Err(error) = group.signal(Signal::KILL)
        {
            tracing::debug!(%error, ?group, "cannot kill the process group of a check; it may have exited already");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn permit_is_held_until_process_exits() {
        let permits = Arc::new(Semaphore::new(1));
        let permit = permits.clone().try_acquire_owned().unwrap();
        let (ended, exit_future) = tokio::sync::oneshot::channel::<()>();
        let keeping = tokio::spawn(hold_permit_until(permit, async move {
            exit_future.await.map_err(io::Error::other)
        }));
        tokio::time::sleep(REAP_WAIT * 60).await;
        assert_eq!(permits.available_permits(), 0);
        ended.send(()).unwrap();
        keeping.await.unwrap();
        assert_eq!(permits.available_permits(), 1);
    }

    #[tokio::test]
    async fn permit_is_released_after_killed_process_exits() {
        let args = ["/bin/sh", "-c", "sleep 600"].map(str::to_owned);
        for abandon in [false, true] {
            let permits = Arc::new(Semaphore::new(1));
            let permit = permits.clone().try_acquire_owned().unwrap();
            let limit = Duration::from_millis(if abandon { 600_000 } else { 50 });
            let running = tokio::spawn({
                let args = args.clone();
                async move { run(&args, limit, 8, permit).await }
            });
            if abandon {
                tokio::time::sleep(Duration::from_millis(50)).await;
                running.abort();
                assert!(running.await.is_err());
            } else {
                assert!(matches!(
                    running.await.unwrap(),
                    ProcessOutcome::TimedOut(_)
                ));
            }
            let wait = Duration::from_secs(10);
            let free = tokio::time::timeout(wait, permits.acquire()).await;
            assert!(
                free.is_ok_and(|permit| permit.is_ok()),
                "abandoned: {abandon}"
            );
        }
    }
}
