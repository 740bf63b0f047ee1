//! Builds the command lines of child processes, and captures their output.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, PipeWriter};
use std::os::windows::io::OwnedHandle;
use std::os::windows::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The extensions that are tried for a program without one, in the order of Windows's default `PATHEXT`.
const PROGRAM_EXTENSIONS: [&str; 4] = ["com", "exe", "bat", "cmd"];

pub const DEFAULT_SHELL: [&str; 2] = ["cmd", "/C"];

/// Finds `npm.cmd` for `npm`, as a shell does, and runs a `.ps1` file with PowerShell. The standard library only tries
/// `.exe`.
#[must_use]
pub fn program_command(program: &str, arguments: &[String]) -> Command {
    let extension = Path::new(program).extension();
    if extension.is_some_and(|extension| extension.eq_ignore_ascii_case("ps1")) {
        let mut command = Command::new("powershell.exe");
        command
            .args(["-NoProfile", "-File", program])
            .args(arguments);
        return command;
    }
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let found = find_program(Path::new(program), &search_path);
    // cmd, which runs batch files, reads a slash as the start of an option.
    let mut command = Command::new(found.unwrap_or_else(|| program.replace('/', "\\").into()));
    match arguments {
        // cmd does not understand the `\"` escapes of ordinary arguments. With `/S`, cmd removes only the outer quotes.
        [options @ .., run, line]
            if is_cmd(program) && run.eq_ignore_ascii_case("/C") && line.contains('"') =>
        {
            command.args(options).args(["/S", "/C"]);
            command.raw_arg(format!("\"{line}\""))
        }
        _ => command.args(arguments),
    };
    command
}

fn is_cmd(program: &str) -> bool {
    let name = Path::new(program).file_stem();
    name.is_some_and(|name| name.eq_ignore_ascii_case("cmd"))
}

/// Does not search the current directory for a bare name, because other users may be able to write there.
pub(super) fn find_program(program: &Path, search_path: &OsStr) -> Option<PathBuf> {
    if program.extension().is_some() {
        return None;
    }
    let candidates: Vec<PathBuf> = if program.components().count() > 1 {
        vec![std::path::absolute(program).ok()?]
    } else {
        let directories = std::env::split_paths(search_path).filter(|path| path.is_absolute());
        directories
            .map(|directory| directory.join(program))
            .collect()
    };
    candidates
        .iter()
        .flat_map(|path| PROGRAM_EXTENSIONS.map(|extension| path.with_extension(extension)))
        .find(|path| path.is_file())
}

/// Anonymous pipes do not support asynchronous I/O, so each read occupies a blocking thread until the writers exit.
pub type PipeReceiver = tokio::fs::File;

pub fn output_pipe() -> io::Result<(PipeReceiver, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    Ok((File::from(OwnedHandle::from(reader)).into(), writer))
}
