//! Manages the child processes of `weft lock` and `weft watch`.
//!
//! Starts a child, forwards signals to the child, and stops the child. The caller interprets the exit code.

use std::io::IsTerminal;
use std::process::Stdio;
use std::task::Poll;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use weft_base::platform::{self, Pid, ProcessGroup, ShellSyntax, Signal, SignalListener};

use super::failure::{CliExit, CliFailure};
use crate::output::note;

/// Grace period for a child to exit after SIGTERM.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Grace period for an in-flight setup operation to finish after a stop signal.
const SETUP_GRACE_PERIOD: Duration = Duration::from_secs(5);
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
    /// If true, the arguments are joined and run as a shell command.
    pub(crate) shell: bool,
    pub(crate) input: ChildInput,
    pub(crate) env: &'a [(&'a str, &'a str)],
}

/// Standard input of the child.
pub(crate) enum ChildInput {
    Nothing,
    /// Inherit standard input from this process.
    Inherited,
    Data(Vec<u8>),
}

/// A running child. It has its own process group, unless it shares this process's standard input.
pub(crate) struct ChildProcess {
    process: tokio::process::Child,
    group: Option<ProcessGroup>,
    /// True if the child shares this process's group and terminal, and therefore receives terminal signals directly.
    receives_terminal_signals: bool,
}

impl ChildProcess {
    pub(crate) fn start(job: ChildCommand<'_>) -> Result<Self, CliFailure> {
        let mut command = command(job.arguments, job.shell);
        command.envs(job.env.iter().copied());
        // Start the child in a new process group, so that signals also reach any processes spawned by a shell. A child
        // that reads from the terminal must remain in the foreground process group.
        let has_own_group = !matches!(job.input, ChildInput::Inherited);
        command.stdin(match job.input {
            ChildInput::Nothing => Stdio::null(),
            ChildInput::Inherited => Stdio::inherit(),
            ChildInput::Data(_) => Stdio::piped(),
        });
        command.kill_on_drop(true);
        let spawned = if has_own_group {
            ProcessGroup::spawn(&mut command).map(|(process, group)| (process, Some(group)))
        } else {
            command.spawn().map(|process| (process, None))
        };
        let (mut process, group) =
            spawned.map_err(|error| cannot_start(&job.arguments[0], &error))?;
        if let (ChildInput::Data(data), Some(mut stdin)) = (job.input, process.stdin.take()) {
            // Ignore write errors, because the child may close its standard input before reading all data.
            tokio::spawn(async move { drop(stdin.write_all(&data).await) });
        }
        Ok(Self {
            process,
            group,
            receives_terminal_signals: !has_own_group && std::io::stdin().is_terminal(),
        })
    }

    /// Waits for the child to exit while forwarding signals to it. Returns the exit code (128 + n for signal n), and
    /// whether this process received a stop signal in the meantime.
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

    /// Sends SIGTERM, followed by SIGKILL if the child does not exit within the grace period.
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
        // Ignore errors, because the child may have just exited.
        let _ = match &self.group {
            Some(group) => group.signal(signal),
            None => pid(&self.process).map_or(Ok(()), |id| platform::signal_process(id, signal)),
        };
    }
}

fn command(args: &[String], shell: bool) -> Command {
    if !shell {
        return platform::program_command(&args[0], &args[1..]).into();
    }
    let [default_shell, option] = platform::DEFAULT_SHELL;
    let named = std::env::var("SHELL").ok();
    // On Windows, `SHELL` names a shell such as Git Bash, which does not understand cmd's option.
    let named =
        named.filter(|shell| !shell.is_empty() && platform::SHELL_SYNTAX == ShellSyntax::Posix);
    let arguments = [option.to_owned(), args.join(" ")];
    platform::program_command(named.as_deref().unwrap_or(default_shell), &arguments).into()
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

/// Listens for signals. While the listener exists, those signals do not terminate the process.
pub struct ForwardedSignals {
    streams: Vec<(Signal, SignalListener)>,
    /// A stop signal that arrived during `defer_during` and has not been delivered to the caller yet.
    deferred: Option<Signal>,
}

impl ForwardedSignals {
    /// Starts listening for the forwarded signals.
    pub fn listen() -> Self {
        Self::listen_with(&[])
    }

    /// Like [`Self::listen`], but also listens for the signals in `extra_signals`.
    pub(crate) fn listen_with(extra_signals: &[Signal]) -> Self {
        let listening = FORWARDED_SIGNALS
            .iter()
            .chain(extra_signals)
            .filter_map(|one| {
                // If the handler cannot be installed, the signal keeps its default action.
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

    /// Runs `setup`, deferring any stop signal until the next call to [`Self::stop_requested`].
    ///
    /// `setup` creates a resource on the agent that the caller must clean up on shutdown. It is not cancelled
    /// immediately, because the agent may already have created the resource.
    ///
    /// # Errors
    ///
    /// Returns an error if `setup` fails, or does not finish within 5 s of a stop signal.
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

/// Returns `true` for signals that a terminal sends to its whole foreground process group (Ctrl-C and Ctrl-\).
pub(crate) fn is_terminal_signal(signal: Signal) -> bool {
    matches!(signal, Signal::INT | Signal::QUIT)
}

/// Returns the name of a stop signal, or `None` for other signals.
fn stop_signal_name(signal: Signal) -> Option<&'static str> {
    match signal {
        Signal::INT => Some("SIGINT"),
        Signal::TERM => Some("SIGTERM"),
        Signal::HUP => Some("SIGHUP"),
        Signal::QUIT => Some("SIGQUIT"),
        _ => None,
    }
}
