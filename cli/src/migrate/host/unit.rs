//! Runs weft inside Consul's existing systemd unit, which preserves the unit's user, limits and dependent units.
//!
//! A drop-in file replaces the unit's program. See systemd.service(5), "Command lines", and systemd.unit(5) on drop-in
//! directories.

use std::io;
use std::path::{Path, PathBuf};

use weft_base::platform;

/// Runs `systemctl`, and returns its output.
pub(super) fn control(arguments: &[&str]) -> io::Result<String> {
    crate::setup::systemd::run(&[&["systemctl"], arguments].concat())
}

/// Returns the name of the systemd service that has `pid` as its main process.
pub(super) fn of_process(pid: u32) -> Option<String> {
    let name = platform::service_of_process(pid)?;
    let main = control(&["show", "--property=MainPID", "--value", &name]).ok()?;
    (main == pid.to_string()).then_some(name)
}

fn drop_in_path(unit: &str) -> PathBuf {
    // The `zz-` prefix makes systemd apply this drop-in after the operator's drop-ins.
    format!("/etc/systemd/system/{unit}.d/zz-weft.conf").into()
}

/// Installs a drop-in file that makes the unit run `program` from its next start.
pub(super) fn replace_program(
    unit: &str,
    program: &Path,
    arguments: &[String],
    writable: &Path,
) -> io::Result<()> {
    let path = drop_in_path(unit);
    std::fs::create_dir_all(path.with_file_name(""))?;
    // Restrict the file mode, because the arguments can contain a gossip key.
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
    fn drop_in_escapes_special_characters_in_arguments() {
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
