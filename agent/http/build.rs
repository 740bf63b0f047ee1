//! Embeds the web UI: compresses each file in `ui/dist` and generates the file table that `src/web_ui.rs` includes.
//!
//! This script does not run npm. The files in `ui/dist` are committed, so a build only requires Rust.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;

/// Directory of the built web UI, relative to this crate.
const DIST: &str = "../../ui/dist";

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed={DIST}");
    let out = std::env::var_os("OUT_DIR").map(PathBuf::from);
    let out = out.expect("cargo sets OUT_DIR for build scripts");
    if let Err(error) = embed(Path::new(DIST), &out) {
        eprintln!(
            "cannot embed the web UI from ui/dist: {error}\n\
             Its files are part of the repository: `git checkout -- ui/dist` restores them. To build them from the \
             sources, run `npm ci && npm run build` in ui/."
        );
        std::process::exit(1);
    }
}

fn embed(dist: &Path, out: &Path) -> std::io::Result<()> {
    let mut files = Vec::new();
    collect(dist, "", &mut files)?;
    // Sort the files, because directory iteration order differs between machines.
    files.sort();
    if !files.iter().any(|name| name == "index.html") {
        return Err(std::io::Error::other("there is no index.html"));
    }
    let mut table = "&[\n".to_owned();
    for (number, name) in files.iter().enumerate() {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&std::fs::read(dist.join(name))?)?;
        std::fs::write(out.join(format!("web_ui_{number}.gz")), encoder.finish()?)?;
        let line = format!(
            "    EmbeddedFile {{ name: {name:?}, gzip: include_bytes!(concat!(env!(\"OUT_DIR\"), \"/web_ui_{number}.gz\")) }},"
        );
        writeln!(table, "{line}").expect("a String takes every text");
    }
    table.push_str("]\n");
    std::fs::write(out.join("web_ui.rs"), table)
}

/// Recursively appends the paths of all files in `folder` to `files`. Paths are relative to `dist` and use `/` as the
/// separator.
fn collect(dist: &Path, folder: &str, files: &mut Vec<String>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dist.join(folder))? {
        let entry = entry?;
        let name = entry.file_name().into_string();
        let name = name.map_err(|name| std::io::Error::other(format!("{name:?} is not UTF-8")))?;
        let path = match folder {
            "" => name,
            folder => format!("{folder}/{name}"),
        };
        if entry.file_type()?.is_dir() {
            collect(dist, &path, files)?;
        } else {
            files.push(path);
        }
    }
    Ok(())
}
