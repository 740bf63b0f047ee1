//! Child processes of `weft lock` (while it has the lock) and `weft watch` (for each change).
//!
//! This module starts a child, forwards signals to the child, and stops the child. The caller interprets the exit code.

use std::io::IsTerminal;
use std::process::Stdio;
use std::task::Poll;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use weft_base::platform::{self, Pid, Signal, SignalListener};

use super::failure::{CliExit, CliFailure};
use crate::output::note;

/// Time for a child to exit after SIGTERM.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Time for a setup to finish after a stop signal.
const SETUP_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Default shell if `SHELL` is not set.
const SHELL: &str = "/bin/sh";
/// Signals that are forwarded to the child.
const FORWARDED_SIGNALS: [Signal; 6] = [
    Signal::INT,
    Signal::TERM,
    Signal::HUP,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
];

/// A command to run.
pub(crate) struct ChildCommand<'a> {
    pub(crate) arguments: &'a [String],
    /// Run all words as one command line of the shell.
    pub(crate) shell: bool,
    pub(crate) input: ChildInput,
    pub(crate) env: &'a [(&'a str, &'a str)],
}

/// Standard input of the child.
pub(crate) enum ChildInput {
    Nothing,
    /// This process's own standard input.
    Inherited,
    Data(Vec<u8>),
}

/// A running child. It has its own process group, unless it shares this process's standard input.
pub(crate) struct ChildProcess {
    process: tokio::process::Child,
    group: Option<Pid>,
    /// The child is in this process's group, and a terminal sends its signals to the whole group.
    receives_terminal_signals: bool,
}

impl ChildProcess {
    pub(crate) fn start(job: ChildCommand<'_>) -> Result<Self, CliFailure> {
        let mut command = command(job.arguments, job.shell);
        command.envs(job.env.iter().copied());
        // With its own process group, signals also reach the processes that a shell has started. A child that reads
        // from the terminal must stay in the terminal's group.
        let apart = !matches!(job.input, ChildInput::Inherited);
        if apart {
            platform::in_new_process_group(command.as_std_mut());
        }
        command.stdin(match job.input {
            ChildInput::Nothing => Stdio::null(),
            ChildInput::Inherited => Stdio::inherit(),
            ChildInput::Data(_) => Stdio::piped(),
        });
        let mut process = command
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| cannot_start(&job.arguments[0], &error))?;
        if let (ChildInput::Data(data), Some(mut stdin)) = (job.input, process.stdin.take()) {
            // A child may close its standard input before it has read everything.
            tokio::spawn(async move { drop(stdin.write_all(&data).await) });
        }
        let group = pid(&process).filter(|_| apart);
        Ok(Self {
            process,
            group,
            receives_terminal_signals: !apart && std::io::stdin().is_terminal(),
        })
    }

    /// Waits until the child exits, and forwards signals to it. Returns its exit code (128 + n for signal n), and
    /// whether this process received a stop signal meanwhile.
    pub(crate) async fn run(
        &mut self,
        signals: &mut ForwardedSignals,
    ) -> Result<(u8, bool), CliFailure> {
        let mut is_stopping = false;
        loop {
            tokio::select! {
                            code = self.exit_code() => return Ok((code?, is_stopping)),
            signal = signals.next() => {
                                is_stopping |= stop_signal_name(signal).is_some();
                                if !(self.receives_terminal_signals && is_terminal_signal(signal)) {
                                    self.signal(signal);
                                }
                            }
                        }
        }
    }

    /// Waits until the child exits. Returns its exit code, or 128 + n for signal n.
    pub(crate) async fn exit_code(&mut self) -> Result<u8, CliFailure> {
        let status = self.process.wait().await;
        let status = status.map_err(|error| {
            CliFailure::new(CliExit::Internal, format!("waiting failed: {error}"))
        })?;
        let code = status
            .code()
            .or_else(|| platform::terminating_signal(status).map(|signal| 128 + signal));
        Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
    }

    /// Sends SIGTERM, and SIGKILL if the child does not exit.
    pub(crate) async fn stop(&mut self) {
        self.signal(Signal::TERM);
        if tokio::time::timeout(STOP_GRACE_PERIOD, self.process.wait())
            .await
            .is_err()
        {
            note!(
                "Child did not exit after {} s, killing it",
                STOP_GRACE_PERIOD.as_secs()
            );
            self.signal(Signal::KILL);
            let _ = self.process.kill().await;
        }
    }

    fn signal(&self, signal: Signal) {
        // Fails if the child has just exited, which is fine.
        let _ = match self.group {
            Some(group) => platform::signal_process_group(group, signal),
            None => pid(&self.process).map_or(Ok(()), |id| platform::signal_process(id, signal)),
        };
    }
}

fn command(args: &[String], shell: bool) -> Command {
    let mut command;
    if shell {
        let named = std::env::var("SHELL")
            .ok()
            .filter(|shell| !shell.is_empty());
        command = Command::new(named.as_deref().unwrap_or(SHELL));
        command.arg("-c").arg(args.join(" "));
    } else {
        command = Command::new(&args[0]);
        command.args(&args[1..]);
    }
    command
}

fn cannot_start(program: &str, error: &std::io::Error) -> CliFailure {
    CliFailure::new(
        CliExit::Negative,
        format!("Error executing handler: cannot start {program}: {error}"),
    )
}

fn pid(process: &tokio::process::Child) -> Option<Pid> {
    process.id().and_then(platform::pid_of)
}

/// Received signals. While this exists, they no longer terminate the process.
pub struct ForwardedSignals {
    streams: Vec<(Signal, SignalListener)>,
    /// A stop signal that arrived during a setup, and that the caller has not seen yet.
    deferred: Option<Signal>,
}

impl ForwardedSignals {
    /// Starts to receive the signals.
    pub fn listen() -> Self {
        Self::listen_with(&[])
    }

    /// Like [`Self::listen`], for `further` signals too.
    pub(crate) fn listen_with(further: &[Signal]) -> Self {
        let listening = FORWARDED_SIGNALS.iter().chain(further).filter_map(|one| {
            // Without a handler, the signal keeps its default effect.
            let stream = SignalListener::new(*one).ok()?;
            Some((*one, stream))
        });
        Self {
            streams: listening.collect(),
            deferred: None,
        }
    }

    pub(crate) async fn next(&mut self) -> Signal {
        if let Some(signal) = self.deferred.take() {
            return signal;
        }
        std::future::poll_fn(|context| {
            for (signal, stream) in &mut self.streams {
                if stream.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Waits for a stop signal and returns its name.
    pub async fn stop_requested(&mut self) -> &'static str {
        self.next_stop_signal().await.1
    }

    async fn next_stop_signal(&mut self) -> (Signal, &'static str) {
        loop {
            let signal = self.next().await;
            if let Some(name) = stop_signal_name(signal) {
                return (signal, name);
            }
        }
    }

    /// Runs `setup`, which creates something at the agent that the caller removes when it stops. A stop signal is
    /// deferred until the next [`Self::stop_requested`], because the agent may have done the work already.
    ///
    /// # Errors
    ///
    /// Those of `setup`, or that it has not finished 5 s after a stop signal.
    pub async fn defer_during<T>(
        &mut self,
        setup: impl Future<Output = Result<T, CliFailure>>,
    ) -> Result<T, CliFailure> {
        tokio::pin!(setup);
        let (signal, name) = tokio::select! {
            result = &mut setup => return result,
            stop = self.next_stop_signal() => stop,
        };
        self.deferred = Some(signal);
        let result = tokio::time::timeout(SETUP_GRACE_PERIOD, setup).await;
        result.unwrap_or_else(|_| {
            let message = format!("Shutdown triggered by {name} before the agent responded");
            Err(CliFailure::new(CliExit::Negative, message))
        })
    }
}

/// Whether a terminal sends the signal to its whole foreground process group (Ctrl-C and Ctrl-\).
pub(crate) fn is_terminal_signal(signal: Signal) -> bool {
    matches!(signal, Signal::INT | Signal::QUIT)
}

/// The name of a stop signal; `None` for other signals.
fn stop_signal_name(signal: Signal) -> Option<&'static str> {
    match signal {
        Signal::INT => Some("SIGINT"),
        Signal::TERM => Some("SIGTERM"),
        Signal::HUP => Some("SIGHUP"),
        Signal::QUIT => Some("SIGQUIT"),
        _ => None,
    }
}
