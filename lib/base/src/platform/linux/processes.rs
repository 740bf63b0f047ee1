//! Reads information about processes from `/proc`.
//!
//! See proc(5) and proc_pid_stat(5).

use std::fmt::Display;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use rustix::process::DumpableBehavior;
use rustix::thread::CapabilitySet;

use crate::platform::{
    MemoryUsage, Pid, ProcessContext, ProcessInfo, SharedNamespaces, SignalHandling, SignalMask,
    own_pid,
};

/// Whether [`adopt_orphans`] has an effect.
pub const CAN_ADOPT_ORPHANS: bool = true;

/// Makes this process a subreaper, so that orphaned descendants are reparented to it. Does nothing on systems without
/// subreapers.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(rustix::process::set_child_subreaper(Some(own_pid()))?)
}

/// Returns all processes visible to the current user, or an empty list if the process list is unavailable.
#[must_use]
pub fn list_processes() -> Vec<ProcessInfo> {
    // If /proc belongs to another PID namespace, its PIDs would refer to different processes here.
    if own_process().is_none_or(|own| own.pid != own_pid()) {
        return Vec::new();
    }
    process_ids().into_iter().filter_map(read_process).collect()
}

#[must_use]
pub fn own_process() -> Option<ProcessInfo> {
    read_process("self")
}

/// Returns the ids of all processes visible to the current user.
#[must_use]
pub fn process_ids() -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Reads a process's information from `/proc`. `name` is its directory name, either a PID or `self`.
fn read_process(name: impl Display) -> Option<ProcessInfo> {
    let stat = fs::read(format!("/proc/{name}/stat")).ok()?;
    let program = read_program(name).unwrap_or_default();
    let program_name = program.file_name().unwrap_or_default().to_string_lossy();
    parse_stat(&String::from_utf8_lossy(&stat), program_name.into_owned())
}

fn parse_stat(stat: &str, program_name: String) -> Option<ProcessInfo> {
    // Split at the last `)`, because the second field is the process name, which may contain spaces and parentheses.
    let fields = Vec::from_iter(stat.rsplit_once(')')?.1.split_whitespace());
    let field = |number: usize| fields.get(number - 3).copied();
    let mask = |number| field(number)?.parse().ok().map(SignalMask);
    Some(ProcessInfo {
        pid: Pid::from_raw(stat.split_once(' ')?.0.parse().ok()?)?,
        parent: Pid::from_raw(field(4)?.parse().ok()?),
        program_name,
        has_terminal: field(7)? != "0",
        is_in_foreground: field(5)? == field(8)?,
        signals: Some(SignalHandling {
            blocked: mask(32)?,
            ignored: mask(33)?,
            caught: mask(34)?,
        }),
    })
}

/// Returns the path of a process's executable. Fails once the process has exited, even if it has not been reaped yet.
pub fn process_program(pid: u32) -> io::Result<PathBuf> {
    read_program(pid)
}

fn read_program(name: impl Display) -> io::Result<PathBuf> {
    let program = fs::read_link(format!("/proc/{name}/exe"))?;
    // The kernel appends " (deleted)" if the executable has been replaced, for example by a package upgrade.
    Ok(program
        .to_string_lossy()
        .trim_end_matches(" (deleted)")
        .into())
}

/// Returns a process's command-line arguments, excluding the program name.
pub fn process_arguments(pid: u32) -> io::Result<Vec<String>> {
    Ok(read_words(pid, "cmdline")?.into_iter().skip(1).collect())
}

pub fn process_context(pid: u32) -> io::Result<ProcessContext> {
    let owner = fs::metadata(format!("/proc/{pid}"))?;
    Ok(ProcessContext {
        directory: fs::read_link(format!("/proc/{pid}/cwd"))?,
        environment: read_words(pid, "environ")?,
        user: owner.uid(),
        group: owner.gid(),
    })
}

fn read_words(pid: u32, file: &str) -> io::Result<Vec<String>> {
    let text = fs::read(format!("/proc/{pid}/{file}"))?;
    Ok(String::from_utf8_lossy(&text)
        .split_terminator('\0')
        .map(str::to_owned)
        .collect())
}

#[must_use]
pub fn shared_namespaces(pid: u32) -> SharedNamespaces {
    let is_shared = |kind: &str| {
        let namespace = |name: &dyn Display| fs::read_link(format!("/proc/{name}/ns/{kind}")).ok();
        namespace(&pid) == namespace(&"self")
    };
    SharedNamespaces {
        network: is_shared("net"),
        mounts: is_shared("mnt"),
    }
}

/// Returns the name of the systemd service that a process belongs to.
#[must_use]
pub fn service_of_process(pid: u32) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let mut names = groups.lines().filter_map(|line| line.rsplit('/').next());
    names
        .find(|name| name.ends_with(".service"))
        .map(str::to_owned)
}

/// Returns a path to the current executable. On Linux, the path remains valid even if the file is replaced.
#[must_use]
pub fn running_program() -> PathBuf {
    "/proc/self/exe".into()
}

#[must_use]
pub fn memory_usage() -> MemoryUsage {
    parse_memory_usage(&fs::read_to_string("/proc/self/status").unwrap_or_default())
}

fn parse_memory_usage(status: &str) -> MemoryUsage {
    let bytes = |label: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(label))?;
        let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
        Some(kibibytes * 1_024)
    };
    MemoryUsage {
        resident_bytes: bytes("VmRSS:"),
        virtual_bytes: bytes("VmSize:"),
    }
}

/// Returns the number of file descriptors that this process has open.
#[must_use]
pub fn open_file_count() -> Option<u64> {
    let files = fs::read_dir("/proc/self/fd").ok()?;
    // Subtract the descriptor that was opened to read the directory.
    Some((files.count() as u64).saturating_sub(1))
}

/// Detaches from the controlling terminal and drops all privileges except binding to low ports. Must be called before
/// any other threads are spawned.
///
/// Errors are ignored, because each step is only a hardening measure.
pub fn detach_and_drop_privileges() {
    let _ = rustix::process::setsid();
    // Disable core dumps, which would contain private keys.
    let _ = rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable);
    let _ = rustix::thread::set_no_new_privs(true);
    if let Ok(mut sets) = rustix::thread::capabilities(None) {
        let kept = CapabilitySet::NET_BIND_SERVICE;
        sets.effective &= kept;
        sets.permitted &= kept;
        sets.inheritable &= kept;
        let _ = rustix::thread::set_capabilities(None, sets);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::Signal;

    #[test]
    fn stat_parser_handles_parentheses_in_process_name() {
        let stat = format!("9 (a) b) S 7 9 7 34816 9 {}1 2 16384", "0 ".repeat(23));
        let process = parse_stat(&stat, "nginx".into()).unwrap();
        assert_eq!(process.parent, Pid::from_raw(7));
        assert!(process.has_terminal && process.is_in_foreground);
        let signals = process.signals.unwrap();
        assert!(signals.blocked.contains(Signal::HUP) && signals.ignored.contains(Signal::INT));
        assert!(signals.caught.contains(Signal::TERM) && !signals.caught.contains(Signal::INT));
    }

    #[test]
    fn memory_usage_is_parsed_as_bytes_or_none_if_missing() {
        let usage = parse_memory_usage("Name:\tweft\nVmSize:\t  2048 kB\nVmRSS:\t    12 kB\n");
        assert_eq!(usage.resident_bytes, Some(12_288));
        assert_eq!(usage.virtual_bytes, Some(2_097_152));
        assert_eq!(parse_memory_usage(""), MemoryUsage::default());
    }
}
