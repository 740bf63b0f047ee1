//! Supervises the program started by `weft run`, including all of its child processes.
//!
//! This module determines when the program has exited, forwards signals, and stops leftover processes. It does not
//! communicate with the agent, and it never kills the program's main process.

use std::cell::Cell;
use std::io::{ErrorKind, IsTerminal};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use weft_base::platform::{self, Pid, ShellSyntax, Signal};

use super::process_tree::{ProcessTree, ignores};
use super::upstream::LocalUpstream;
use super::{POLL_INTERVAL, RunArgs, listeners};
use crate::child::{ForwardedSignals, is_terminal_signal};
use crate::failure::{CliExit, CliFailure};
use crate::output::note;

/// Time window for detecting daemonization. A program that exits after this time with no listener on its port is
/// considered finished.
const DAEMONIZE_WITHIN: Duration = Duration::from_secs(60);
/// Maximum time to wait after SIGKILL. The wait is bounded because processes owned by another user cannot be killed.
const KILLED_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct RunningProgram<'a> {
    args: &'a RunArgs,
    /// PIDs of the spawned process or, after it daemonizes, of the daemon processes. Empty once the program has exited.
    main: Vec<Pid>,
    /// Child processes inherited across `exec`, such as a `tee` started by a shell redirection.
    unrelated: Vec<Pid>,
    /// Processes that were already sent a stop signal. Many servers abort their graceful shutdown on a second signal.
    signaled: Vec<Pid>,
    /// Snapshot of the program's PIDs at the time of the stop signal. Used only on platforms that cannot adopt orphans.
    stopping: Vec<Pid>,
    started: Instant,
    has_listened: &'a Cell<bool>,
    is_daemon: bool,
    is_stopping: bool,
    exit_code: u8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ProgramEvent {
    Exited,
    /// SIGTERM or SIGINT was received and has not been forwarded yet.
    StopRequested(Signal),
}

pub(super) fn listen_for_signals() -> ForwardedSignals {
    let mut further = vec![Signal::CHILD, Signal::WINCH, Signal::ALARM, Signal::ABORT];
    // Forward job control signals only if there is no terminal, because servers such as Gunicorn use them as commands.
    // In a terminal, they must suspend this process too.
    if platform::own_process().is_some_and(|own| !own.has_terminal) {
        further.extend([Signal::TSTP, Signal::CONT, Signal::TTIN, Signal::TTOU]);
    }
    ForwardedSignals::listen_with(&further)
}

impl<'a> RunningProgram<'a> {
    pub(super) fn start(
        args: &'a RunArgs,
        upstreams: &[LocalUpstream],
        has_listened: &'a Cell<bool>,
    ) -> Result<Self, CliFailure> {
        // Become a subreaper, so that orphaned descendants are reparented to this process instead of init.
        if let Err(why) = platform::adopt_orphans() {
            note!("warning: cannot supervise background processes: {why}");
        }
        let unrelated = ProcessTree::read(&[], &[]).pids();
        let name = &args.program[0];
        let mut command = platform::program_command(name, &args.program[1..]);
        command.envs(upstreams.iter().flat_map(LocalUpstream::variables));
        let main = platform::spawn_supervised(&mut command).map_err(|why| {
            let hint = match why.kind() {
                _ if platform::SHELL_SYNTAX == ShellSyntax::PowerShell => {
                    "check the path of the program, and pass its arguments as separate words"
                }
                ErrorKind::NotFound if name.contains(' ') => {
                    "pass the program and its arguments as separate words, or use sh -c"
                }
                ErrorKind::NotFound => {
                    "check the path of the program, and the #! line if it is a script"
                }
                _ => "check that the file is executable",
            };
            CliFailure::new(CliExit::Negative, format!("cannot start {name}: {why}")).hint(hint)
        })?;
        Ok(Self {
            args,
            main: vec![main],
            unrelated,
            signaled: Vec::new(),
            stopping: Vec::new(),
            started: Instant::now(),
            has_listened,
            is_daemon: false,
            is_stopping: false,
            exit_code: 0,
        })
    }

    /// Forwards signals until the program exits or a stop is requested. Cancel-safe.
    pub(super) async fn next_event(&mut self, signals: &mut ForwardedSignals) -> ProgramEvent {
        while !self.main.is_empty() {
            match signals.next().await {
                Signal::CHILD => {
                    if self.reap() && !self.is_stopping {
                        self.follow_daemons();
                    }
                }
                signal @ (Signal::TERM | Signal::INT) => {
                    self.is_stopping = true;
                    return ProgramEvent::StopRequested(signal);
                }
                signal => self.forward(signal),
            }
        }
        ProgramEvent::Exited
    }

    /// Forwards a stop signal, and waits until the program exits.
    pub(super) async fn stop(&mut self, signal: Signal, signals: &mut ForwardedSignals) {
        self.forward(signal);
        while let ProgramEvent::StopRequested(again) = self.next_event(signals).await {
            self.forward(again);
        }
    }

    pub(super) fn has_processes(&self) -> bool {
        !self.tree().roots().is_empty()
    }

    /// Stops any leftover child processes, and returns the program's exit code.
    pub(super) async fn stop_remaining(&mut self, signals: &mut ForwardedSignals) -> u8 {
        let limit = self.args.kill_timeout;
        if timeout(limit, self.terminate_all(signals)).await.is_err() {
            let limit = weft_proto::duration::format(limit);
            note!(
                "warning: killing child processes that are still running after {limit} (-kill-timeout)"
            );
            if timeout(KILLED_TIMEOUT, self.kill_all()).await.is_err() {
                note!("warning: some child processes could not be killed");
            }
        }
        self.exit_code
    }

    async fn terminate_all(&mut self, signals: &mut ForwardedSignals) {
        loop {
            self.reap();
            let tree = self.tree();
            self.remember_stopping(&tree);
            let roots = tree.roots();
            if roots.is_empty() {
                return;
            }
            for root in roots {
                // Skip a process that is already stopping, because any new children are part of its shutdown.
                if self.signaled.contains(&root) {
                    continue;
                }
                for process in tree.recipients(root, Signal::TERM) {
                    if !self.signaled.contains(&process.pid) {
                        self.signaled.push(process.pid);
                        send(process.pid, Signal::TERM);
                    }
                }
            }
            // Poll with a timeout, because no signal is delivered when an orphan is adopted.
            let next_signal = async {
                loop {
                    let signal = signals.next().await;
                    // In portable mode, processes are listed by a helper process. Ignore the SIGCHLD from that helper.
                    if signal != Signal::CHILD || !platform::IS_PORTABLE {
                        return signal;
                    }
                }
            };
            if let Ok(Signal::TERM | Signal::INT) = timeout(POLL_INTERVAL, next_signal).await {
                self.signaled.clear();
            }
        }
    }

    async fn kill_all(&mut self) {
        while self.has_processes() {
            for pid in self.tree().pids() {
                send(pid, Signal::KILL);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            self.reap();
        }
    }

    /// Reaps exited children. Returns `true` if a main process was reaped.
    fn reap(&mut self) -> bool {
        let mut has_main = false;
        while let Some((pid, status)) = platform::reap_child() {
            if self.main.contains(&pid) {
                has_main = true;
                if let Some(signal) =
                    platform::terminating_signal(status).filter(|_| !self.is_stopping)
                {
                    note!("{} was killed by signal {signal}", self.args.program[0]);
                }
                let code = status
                    .code()
                    .or(platform::terminating_signal(status).map(|signal| 128 + signal));
                self.exit_code = code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
            }
            for list in [&mut self.main, &mut self.unrelated, &mut self.signaled] {
                list.retain(|other| *other != pid);
            }
        }
        has_main
    }

    /// Called after a main process exits. If the program has daemonized, tracks the remaining processes as the new main
    /// processes.
    fn follow_daemons(&mut self) {
        let continues = match self.args.port {
            _ if self.exit_code != 0 && self.main.is_empty() => false,
            Some(port) if listeners::is_listening(port) => true,
            // The port was open earlier and is now closed, so the server has exited and only helper processes remain.
            Some(_) if self.has_listened.get() => false,
            _ => !self.main.is_empty() || self.started.elapsed() < DAEMONIZE_WITHIN,
        };
        self.main = if continues {
            self.tree().roots()
        } else {
            Vec::new()
        };
        if !self.main.is_empty() && !std::mem::replace(&mut self.is_daemon, true) {
            note!(
                "weft run: {} continues in the background; supervising it until it exits",
                self.args.program[0]
            );
        }
    }

    fn forward(&mut self, signal: Signal) {
        let tree = self.tree();
        if matches!(signal, Signal::TERM | Signal::INT) {
            self.remember_stopping(&tree);
        }
        let is_interactive = std::io::stdin().is_terminal();
        let is_resize = signal == Signal::WINCH
            && platform::own_process().is_some_and(|own| own.is_in_foreground);
        for main in &self.main {
            let recipients = tree.recipients(*main, signal);
            // The process may be hidden from this user's process list, so signal it directly.
            if recipients.is_empty() {
                send(*main, signal);
            }
            for process in recipients {
                // The terminal already delivers signals such as Ctrl-C to foreground processes.
                let delivered_by_terminal =
                    is_interactive && is_terminal_signal(signal) && process.is_in_foreground;
                // Do not forward a terminal resize to daemons. nginx, for example, treats SIGWINCH as a command to stop
                // its workers.
                let skip_resize = is_resize && !process.has_terminal;
                let is_main = process.pid == *main && !self.is_daemon;
                if signal == Signal::INT && ignores(process, signal) && !is_main {
                    // Send SIGTERM instead, because shell scripts start background commands with SIGINT ignored.
                    send(process.pid, Signal::TERM);
                } else if !delivered_by_terminal && !skip_resize {
                    send(process.pid, signal);
                }
                if matches!(signal, Signal::TERM | Signal::INT)
                    && !self.signaled.contains(&process.pid)
                {
                    self.signaled.push(process.pid);
                }
            }
        }
    }

    /// Records the current PIDs on platforms that cannot adopt orphans, so that a server is still awaited after its
    /// wrapper script exits.
    fn remember_stopping(&mut self, tree: &ProcessTree) {
        if !platform::CAN_ADOPT_ORPHANS {
            self.stopping = tree.pids();
        }
    }

    fn tree(&self) -> ProcessTree {
        ProcessTree::read(&self.unrelated, &self.stopping)
    }
}

fn send(pid: Pid, signal: Signal) {
    // Ignore errors, because the process may have just exited.
    let _ = platform::signal_process(pid, signal);
}
