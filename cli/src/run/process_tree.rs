//! The processes of a program, and which of them get a signal.
//!
//! A server such as nginx or PostgreSQL signals its own workers, and a signal to all of them would break its graceful shutdown. A start
//! script forwards nothing. So a signal goes down the tree until it reaches a process that handles it. A process group cannot do that:
//! daemons leave it, and only one group can read from the terminal.

use weft_base::platform::{self, Pid, ProcessInfo, Signal};

const SHELLS: [&str; 8] = ["sh", "ash", "bash", "busybox", "dash", "ksh", "mksh", "zsh"];

/// The descendants of this process at one moment, parents before their children.
pub(super) struct ProcessTree(Vec<ProcessInfo>);

impl ProcessTree {
    /// Omits `unrelated` processes with their descendants. Empty if the system does not list processes.
    ///
    /// `known` processes were descendants earlier. They stay in the tree even if they have lost their parent.
    pub(super) fn read(unrelated: &[Pid], known: &[Pid]) -> Self {
        let mut all = platform::list_processes();
        all.retain(|process| !unrelated.contains(&process.pid));
        Self::below(platform::own_pid(), all, known)
    }

    fn below(root: Pid, mut others: Vec<ProcessInfo>, known: &[Pid]) -> Self {
        for process in &mut others {
            let has_known_parent = process.parent.is_some_and(|parent| known.contains(&parent));
            if known.contains(&process.pid) && !has_known_parent {
                process.parent = Some(root);
            }
        }
        let mut found = Vec::new();
        let mut parents = vec![root];
        while let Some(parent) = parents.pop() {
            for child in others.extract_if(.., |process| process.parent == Some(parent)) {
                parents.push(child.pid);
                found.push(child);
            }
        }
        Self(found)
    }

    pub(super) fn pids(&self) -> Vec<Pid> {
        self.0.iter().map(|process| process.pid).collect()
    }

    /// The children of this process, including adopted ones.
    pub(super) fn roots(&self) -> Vec<Pid> {
        let roots = self
            .0
            .iter()
            .filter(|process| process.parent == Some(platform::own_pid()));
        roots.map(|process| process.pid).collect()
    }

    /// The processes to which a signal for the process `root` is sent.
    pub(super) fn recipients(&self, root: Pid, signal: Signal) -> Vec<&ProcessInfo> {
        let is_stop = matches!(signal, Signal::TERM | Signal::INT);
        let mut reached: Vec<&ProcessInfo> = Vec::new();
        for process in &self.0 {
            let parent = reached
                .iter()
                .find(|parent| Some(parent.pid) == process.parent);
            // A shell runs its trap only after the command in its foreground has exited.
            if process.pid == root
                || parent
                    .is_some_and(|parent| !handles(parent, signal) || (is_stop && is_shell(parent)))
            {
                reached.push(process);
            }
        }
        // A signal to reload the server must not terminate the script around it.
        if !is_stop && reached.iter().any(|process| handles(process, signal)) {
            reached.retain(|process| handles(process, signal));
        }
        reached
    }
}

pub(super) fn ignores(process: &ProcessInfo, signal: Signal) -> bool {
    process
        .signals
        .is_some_and(|signals| signals.ignored.contains(signal))
}

fn handles(process: &ProcessInfo, signal: Signal) -> bool {
    // If the system does not report handlers, a script's trap must not be bypassed.
    let Some(signals) = process.signals else {
        return true;
    };
    // Programs block the signals that they read from a signalfd. Shells block all while they fork.
    signals.caught.contains(signal) || (!is_shell(process) && signals.blocked.contains(signal))
}

fn is_shell(process: &ProcessInfo) -> bool {
    SHELLS.contains(&process.program_name.as_str())
}

#[cfg(test)]
mod tests {
    use weft_base::platform::{SignalHandling, SignalMask};

    use super::*;

    /// A suffix `+` marks a process that catches signals, and `?` a process of which that is unknown.
    fn process(name: &str, pid: i32, parent: i32) -> ProcessInfo {
        let caught = SignalMask(if name.ends_with('+') { u64::MAX } else { 0 });
        ProcessInfo {
            pid: Pid::from_raw(pid).unwrap(),
            parent: Pid::from_raw(parent),
            program_name: name.trim_end_matches(['+', '?']).to_owned(),
            has_terminal: false,
            is_in_foreground: false,
            signals: (!name.ends_with('?')).then(|| SignalHandling {
                caught,
                ..SignalHandling::default()
            }),
        }
    }

    /// Each process of `chain` is the child of the previous process.
    fn check(chain: &str, signal: Signal, expected: &[i32]) {
        let processes = chain
            .split(' ')
            .zip(1..)
            .map(|(name, pid)| process(name, pid, pid - 1));
        let tree = ProcessTree(processes.collect());
        let found = tree
            .recipients(Pid::INIT, signal)
            .into_iter()
            .map(|process| process.pid.as_raw_nonzero().get());
        assert_eq!(Vec::from_iter(found), expected, "{chain}");
    }

    #[test]
    fn a_stop_passes_through_scripts_but_not_through_servers() {
        check("nginx+ worker+", Signal::TERM, &[1]);
        check("sh sh+ nginx+ worker+", Signal::TERM, &[1, 2, 3]);
        check("launcher server", Signal::INT, &[1, 2]);
    }

    #[test]
    fn a_reload_reaches_only_the_first_process_that_handles_it() {
        check("sh nginx+ worker+", Signal::HUP, &[2]);
        check("sh+ sleep", Signal::HUP, &[1]);
        check("sh sleep", Signal::HUP, &[1, 2]);
    }

    #[test]
    fn only_stop_signals_pass_through_shells_if_handlers_are_unknown() {
        check("sh? nginx? worker?", Signal::TERM, &[1, 2]);
        check("sh? sleep?", Signal::HUP, &[1]);
    }

    #[test]
    fn known_orphan_stays_in_the_tree_with_its_children() {
        let all = vec![
            process("server", 12, 1),
            process("worker", 13, 12),
            process("other", 14, 1),
        ];
        let pid = |id| Pid::from_raw(id).unwrap();
        let tree = |known: &[Pid]| ProcessTree::below(pid(10), all.clone(), known).pids();
        assert_eq!(tree(&[]), []);
        assert_eq!(tree(&[pid(11), pid(12)]), [pid(12), pid(13)]);
    }
}
