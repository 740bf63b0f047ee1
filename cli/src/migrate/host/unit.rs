//! systemd services. weft runs in Consul's own unit, so that its user, its limits and the units that depend on it stay.
//!
//! A drop-in file replaces the unit's program.
//! Source: systemd.service(5), "Command lines"; systemd.unit(5), on drop-in directories.

use std::io;
use std::path::{Path, PathBuf};

use weft_base::platform;

/// Runs `systemctl`, and returns its output.
pub(super) fn control(arguments: &[&str]) -> io::Result<String> {
    crate::setup::systemd::run(&[&["systemctl"], arguments].concat())
}

/// The service of which the process is the main one.
pub(super) fn of_process(pid: u32) -> Option<String> {
    let name = platform::service_of_process(pid)?;
    let main = control(&["show", "--property=MainPID", "--value", &name]).ok()?;
    (main == pid.to_string()).then_some(name)
}

fn drop_in_path(unit: &str) -> PathBuf {
    // It must be read after the operator's own files.
    format!("/etc/systemd/system/{unit}.d/zz-weft.conf").into()
}

/// From its next start on, the unit runs this program.
pub(super) fn replace_program(
    unit: &str,
    program: &Path,
    arguments: &[String],
    writable: &Path,
) -> io::Result<()> {
    let path = drop_in_path(unit);
    std::fs::create_dir_all(path.with_file_name(""))?;
    // The arguments can contain a gossip key.
    weft_base::durable_file::write_with_mode(
        &path,
        drop_in(program, arguments, writable).as_bytes(),
        0o600,
    )?;
    control(&["daemon-reload"]).map(drop)
}

pub(super) fn restore_program(unit: &str) -> io::Result<()> {
    weft_base::durable_file::remove(&drop_in_path(unit))?;
    control(&["daemon-reload"]).map(drop)
}

fn drop_in(program: &Path, arguments: &[String], writable: &Path) -> String {
    let quoted = |word: &str| {
        format!(
            "\"{}\"",
            word.replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n")
                .replace('%', "%%")
        )
    };
    let words: Vec<_> = arguments
        .iter()
        .map(|word| quoted(word).replace('$', "$$"))
        .collect();
    let program = quoted(&program.to_string_lossy());
    let writable = quoted(&writable.to_string_lossy());
    let lines = [
        "# Written by `weft migrate host`; `weft migrate host -undo` removes it.",
        "[Service]",
        "ExecStart=",
        &format!("ExecStart={program} {}", words.join(" ")),
        "ExecReload=",
        "ExecReload=/bin/sh -c 'kill -HUP $$0' $MAINPID",
        "ExecStop=",
        "# The proxies keep running while the agent restarts.",
        "KillMode=process",
        &format!("ReadWritePaths={writable}"),
    ];
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_reach_the_program_unchanged() {
        let text = drop_in(
            Path::new("/opt/a b/weft"),
            &["agent".into(), "-hcl=a=\"$x 5%\"\n".into()],
            Path::new("/var/w"),
        );
        assert!(
            text.contains(r#"ExecStart="/opt/a b/weft" "agent" "-hcl=a=\"$$x 5%%\"\n""#),
            "{text}"
        );
    }
}
