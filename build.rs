//! Sets `WEFT_REVISION` to the current Git commit, unless the variable is already set in the environment. Only this
//! package reads the variable, so a new commit does not recompile any library.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=WEFT_REVISION");
    let given = std::env::var("WEFT_REVISION").ok();
    let given = given.filter(|revision| !revision.is_empty());
    let revision = given.or_else(checked_out_commit).unwrap_or_default();
    println!("cargo::rustc-env=WEFT_REVISION={revision}");
}

fn checked_out_commit() -> Option<String> {
    // Require `.git` in this directory, because an unpacked source archive may be inside another project's repository.
    if !Path::new(".git").exists() {
        return None;
    }
    for name in ["HEAD", "refs/heads", "reftable"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Watch only existing paths, because Cargo always treats a missing file as changed.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
