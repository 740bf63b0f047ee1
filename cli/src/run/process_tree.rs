//! Tracks a program's process tree and decides which processes receive a forwarded signal.
//!
//! Servers such as nginx and PostgreSQL signal their own workers, so signaling every process would break their graceful
//! shutdown. Wrapper scripts, however, do not forward signals. A signal is therefore propagated down the tree until it
//! reaches a process that handles it. Process groups are not suitable for this, because daemons leave their group and
//! only one group can read from the terminal.

use weft_base::platform::{self, Pid, ProcessInfo, Signal};

const SHELLS: [&str; 8] = ["sh", "ash", "bash", "busybox", "dash", "ksh", "mksh", "zsh"];

/// A snapshot of the current process's descendants, with parents ordered before their children.
pub(super) struct ProcessTree(Vec<ProcessInfo>);

impl ProcessTree {
    /// Reads the process tree, excluding the `unrelated` processes and their descendants. The tree is empty if the
    /// platform cannot list processes.
    ///
    /// `known` lists processes that were previously seen as descendants. They are included even if they have been
    /// orphaned.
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

    /// Returns the direct children of the current process, including adopted orphans.
    pub(super) fn roots(&self) -> Vec<Pid> {
        let roots = self
            .0
            .iter()
            .filter(|process| process.parent == Some(platform::own_pid()));
        roots.map(|process| process.pid).collect()
    }

    /// Returns the processes that should receive `signal` when it is forwarded to `root`.
    pub(super) fn recipients(&self, root: Pid, signal: Signal) -> Vec<&ProcessInfo> {
        let is_stop = matches!(signal, Signal::TERM | Signal::INT);
        let mut reached: Vec<&ProcessInfo> = Vec::new();
        for process in &self.0 {
            let parent = reached
                .iter()
                .find(|parent| Some(parent.pid) == process.parent);
            // Also send stop signals to a shell's children, because a shell runs its trap only after its foreground
            // command exits.
            if process.pid == root
                || parent
                    .is_some_and(|parent| !handles(parent, signal) || (is_stop && is_shell(parent)))
            {
                reached.push(process);
            }
        }
        // Send other signals only to processes that handle them, so that a reload signal does not kill the wrapper
        // script.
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
    // If the platform does not report signal handlers, assume that there is a handler, so that a script's trap is not
    // bypassed.
    let Some(signals) = process.signals else {
        return true;
    };
    // A blocked signal counts as handled, because programs block the signals that they read from a signalfd. Shells are
    // excluded, because they block all signals while forking.
    signals.caught.contains(signal) || (!is_shell(process) && signals.blocked.contains(signal))
}

fn is_shell(process: &ProcessInfo) -> bool {
    SHELLS.contains(&process.program_name.as_str())
}

#[cfg(test)]
mod tests {
    use weft_base::platform::{SignalHandling, SignalMask};

    use super::*;

    /// Builds a test process. A `+` suffix on `name` means that it catches signals, and `?` means that its handlers are
    /// unknown.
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

    /// Asserts which PIDs receive `signal`. Each process in `chain` is a child of the preceding process.
    fn check(chain: &str, signal: Signal, expected: &[i32]) {
        let processes = chain
            .split(' ')
            .zip(1..)
            .map(|(name, pid)| process(name, pid, pid - 1));
        let tree = ProcessTree(processes.collect());
        let found = tree
            .recipients(Pid::from_raw(1).unwrap(), signal)
            .into_iter()
            .map(|process| process.pid.as_raw_nonzero().get());
        assert_eq!(Vec::from_iter(found), expected, "{chain}");
    }

    #[test]
    fn stop_signal_propagates_through_shells_but_not_to_server_workers() {
        check("nginx+ worker+", Signal::TERM, &[1]);
        check("sh sh+ nginx+ worker+", Signal::TERM, &[1, 2, 3]);
        check("launcher server", Signal::INT, &[1, 2]);
    }

    #[test]
    fn reload_signal_is_sent_only_to_first_process_with_handler() {
        check("sh nginx+ worker+", Signal::HUP, &[2]);
        check("sh+ sleep", Signal::HUP, &[1]);
        check("sh sleep", Signal::HUP, &[1, 2]);
    }

    #[test]
    fn only_stop_signals_propagate_past_shell_when_handlers_are_unknown() {
        check("sh? nginx? worker?", Signal::TERM, &[1, 2]);
        check("sh? sleep?", Signal::HUP, &[1]);
    }

    #[test]
    fn tree_includes_known_orphan_and_its_children() {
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
