//! Process information for systems without `/proc`.

use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::unavailable;
use crate::platform::{
    MemoryUsage, Pid, ProcessContext, ProcessInfo, SharedNamespaces, in_new_process_group, own_pid,
    pid_of,
};

pub const CAN_ADOPT_ORPHANS: bool = false;
/// `ps` columns supported on both macOS and Linux. `args` is used instead of `comm`, because on Linux `comm` shows a
/// script's name rather than its interpreter.
const PS_COLUMNS: [&str; 6] = ["pid=", "ppid=", "pgid=", "tpgid=", "stat=", "args="];

pub fn adopt_orphans() -> io::Result<()> {
    Ok(())
}

#[must_use]
pub fn list_processes() -> Vec<ProcessInfo> {
    run_ps().unwrap_or_default()
}

#[must_use]
pub fn own_process() -> Option<ProcessInfo> {
    list_processes()
        .into_iter()
        .find(|process| process.pid == own_pid())
}

#[must_use]
pub fn process_ids() -> Vec<u32> {
    let ids = list_processes().into_iter().map(|process| process.pid);
    ids.map(|pid| pid.as_raw_pid().cast_unsigned()).collect()
}

fn run_ps() -> io::Result<Vec<ProcessInfo>> {
    let mut command = Command::new("/bin/ps");
    command.arg("-A");
    for column in PS_COLUMNS {
        command.args(["-o", column]);
    }
    // Clear the environment, because variables such as COLUMNS affect the output. Use a new process group so that
    // Ctrl-C does not interrupt `ps`.
    let child = in_new_process_group(&mut command)
        .env_clear()
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let ps = pid_of(child.id());
    let output = child.wait_with_output()?;
    Ok(String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(parse_row)
        .filter(|process| Some(process.pid) != ps)
        .collect())
}

/// Parses a row of `ps` output. Returns `None` for a zombie process or a malformed row.
fn parse_row(row: &str) -> Option<ProcessInfo> {
    let mut rest = row;
    let mut next_column = || {
        let (column, after) = rest.trim_start().split_once(' ')?;
        rest = after;
        Some(column)
    };
    let pid = Pid::from_raw(next_column()?.parse().ok()?)?;
    let parent = Pid::from_raw(next_column()?.parse().ok()?);
    let group: i32 = next_column()?.parse().ok()?;
    let foreground_group: i32 = next_column()?.parse().ok()?;
    if next_column()?.starts_with('Z') {
        return None;
    }
    // A login shell's name begins with a hyphen.
    let name = rest
        .split_whitespace()
        .next()?
        .rsplit('/')
        .next()?
        .trim_start_matches('-');
    Some(ProcessInfo {
        pid,
        parent,
        program_name: name.to_owned(),
        has_terminal: foreground_group > 0,
        is_in_foreground: group == foreground_group,
        signals: None,
    })
}

pub fn process_program(_pid: u32) -> io::Result<PathBuf> {
    Err(unavailable("details of other processes"))
}

pub fn process_arguments(_pid: u32) -> io::Result<Vec<String>> {
    Err(unavailable("details of other processes"))
}

pub fn process_context(_pid: u32) -> io::Result<ProcessContext> {
    Err(unavailable("details of other processes"))
}

#[must_use]
pub fn shared_namespaces(_pid: u32) -> SharedNamespaces {
    SharedNamespaces {
        network: true,
        mounts: true,
    }
}

#[must_use]
pub fn service_of_process(_pid: u32) -> Option<String> {
    None
}

#[must_use]
pub fn running_program() -> PathBuf {
    std::env::current_exe().unwrap_or_default()
}

#[must_use]
pub fn memory_usage() -> MemoryUsage {
    MemoryUsage::default()
}

#[must_use]
pub fn open_file_count() -> Option<u64> {
    let files = std::fs::read_dir("/dev/fd").ok()?;
    // Subtract the descriptor that was opened to read the directory.
    Some((files.count() as u64).saturating_sub(1))
}

pub fn detach_and_drop_privileges() {
    let _ = rustix::process::setsid();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ps_rows_from_macos_and_linux() {
        for (row, name, has_terminal, is_in_foreground) in [
            (
                "  501     1   501     0 Ss   /usr/sbin/httpd -f /etc/a b",
                "httpd",
                false,
                false,
            ),
            ("  501     1   501   501 S+   -zsh", "zsh", true, true),
            ("501 1 501 777 S /bin/sh ./start.sh", "sh", true, false),
            (
                "    501       1     501      -1 Ssl  nginx",
                "nginx",
                false,
                false,
            ),
        ] {
            let expected = ProcessInfo {
                pid: Pid::from_raw(501).unwrap(),
                parent: Pid::from_raw(1),
                program_name: name.into(),
                has_terminal,
                is_in_foreground,
                signals: None,
            };
            assert_eq!(parse_row(row), Some(expected));
        }
    }

    #[test]
    fn exited_processes_and_malformed_rows_are_skipped() {
        for row in [
            "501 1 501 0 Z+ <defunct>",
            "501 1",
            "",
            "ps: error: a b c d e",
        ] {
            assert_eq!(parse_row(row), None, "{row}");
        }
    }
}
