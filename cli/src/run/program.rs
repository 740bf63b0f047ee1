//! The program under `weft run`, with all processes that it starts.
//!
//! Owns: when the program counts as exited, forwarding signals, and stopping the processes that remain.
//! Never: talks to the agent, or kills the program's main process.

use std::cell::Cell;
use std::io::{ErrorKind, IsTerminal};
use std::process::Command;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use weft_base::platform::{self, Pid, Signal};

use super::process_tree::{ProcessTree, ignores};
use super::upstream::LocalUpstream;
use super::{POLL_INTERVAL, RunArgs, listeners};
use crate::child::{ForwardedSignals, is_terminal_signal};
use crate::failure::{CliExit, CliFailure};
use crate::output::note;

/// A program that exits later than this, with no listener on its port, has finished; it has not daemonized.
const DAEMONIZE_WITHIN: Duration = Duration::from_secs(60);
/// Maximum wait after SIGKILL, which has no effect on a process of another user.
const KILLED_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct RunningProgram<'a> {
    args: &'a RunArgs,
    /// The started process, or the daemons that it has left. Empty once the program has exited.
    main: Vec<Pid>,
    /// Children inherited over `exec`, such as the `tee` of a redirection.
    unrelated: Vec<Pid>,
    /// Processes that have had a stop signal. Many servers abort their graceful shutdown on a second one.
    signaled: Vec<Pid>,
    /// The program's processes when it was signaled to stop, on a system where this process cannot adopt orphans.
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
    /// SIGTERM or SIGINT has arrived, and was not forwarded.
    StopRequested(Signal),
}

pub(super) fn listen_for_signals() -> ForwardedSignals {
    let mut further = vec![Signal::CHILD, Signal::WINCH, Signal::ALARM, Signal::ABORT];
    // At a terminal, job control must suspend this process too. Elsewhere these are commands for servers such as Gunicorn.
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
        // Processes whose parent exits become children of this one, instead of init.
        if let Err(why) = platform::adopt_orphans() {
            note!("warning: cannot supervise background processes: {why}");
        }
        let unrelated = ProcessTree::read(&[], &[]).pids();
        let name = &args.program[0];
        let child = Command::new(name)
            .args(&args.program[1..])
            .envs(upstreams.iter().flat_map(LocalUpstream::variables))
            .spawn();
        let child = child.map_err(|why| {
            let hint = match why.kind() {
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
            main: vec![Pid::from_child(&child)],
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

    /// Forwards signals until the program exits or is to be stopped. Cancel-safe.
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

    /// Stops the processes that the program has left behind, and returns its exit code.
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
                // Its new children are a part of its shutdown.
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
            // No signal announces that a process was adopted, so this polls.
            let next_signal = async {
                loop {
                    let signal = signals.next().await;
                    // The portable list of processes comes from a child, which must not end the wait.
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

    /// Collects the children that have exited. Returns whether a main process is among them.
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

    /// Decides, after a main process has exited, whether the remaining processes are the program from now on.
    fn follow_daemons(&mut self) {
        let continues = match self.args.port {
            _ if self.exit_code != 0 && self.main.is_empty() => false,
            Some(port) if listeners::is_listening(port) => true,
            // The server has exited, and only its helpers are left.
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
            // The system may hide the process from this user.
            if recipients.is_empty() {
                send(*main, signal);
            }
            for process in recipients {
                // The terminal has sent Ctrl-C to it already.
                let has_it =
                    is_interactive && is_terminal_signal(signal) && process.is_in_foreground;
                // For a daemon such as nginx, SIGWINCH is a command to stop its workers.
                let is_not_meant = is_resize && !process.has_terminal;
                let is_main = process.pid == *main && !self.is_daemon;
                if signal == Signal::INT && ignores(process, signal) && !is_main {
                    // A script starts its background commands with SIGINT ignored.
                    send(process.pid, Signal::TERM);
                } else if !has_it && !is_not_meant {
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

    /// A start script exits before its server, which must still be awaited.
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
    // Fails if the process has just exited.
    let _ = platform::signal_process(pid, signal);
}
