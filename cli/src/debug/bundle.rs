//! Writes the files of a debug bundle and packs them into an archive.
//!
//! Each file has a size limit, and `index.json` lists the files. An incomplete archive is removed.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use weft_base::platform;

use crate::failure::{CliExit, CliFailure, CliResult};

/// Maximum size of a file. Excess data is dropped, and the index marks the file as truncated.
const FILE_MAX_BYTES: u64 = 64 << 20;

/// A debug bundle that is being written.
pub(super) struct DebugBundle {
    directory: PathBuf,
    files: Vec<CapturedFile>,
}

struct CapturedFile {
    name: &'static str,
    file: File,
    size: u64,
    is_truncated: bool,
}

impl DebugBundle {
    /// Creates the directory with access for the current user only.
    pub(super) fn create(directory: &Path) -> Result<Self, CliFailure> {
        if directory.file_name().is_none() {
            let message = format!(
                "-output {:?} is not the name of a new directory",
                directory.display()
            );
            return Err(CliFailure::usage(message).hint("for example -output=incident"));
        }
        // Strip any trailing slash, so that the archive is written next to the directory instead of inside it.
        let directory = &*directory.components().collect::<PathBuf>();
        let archive = archive_path(directory);
        if archive.exists() || directory.exists() {
            let taken = if archive.exists() {
                &archive
            } else {
                directory
            };
            let message = format!("{} already exists", taken.display());
            return Err(CliFailure::new(CliExit::Negative, message)
                .hint("choose another name with -output"));
        }
        platform::private_dir()
            .recursive(true)
            .create(directory)
            .map_err(|error| failed("cannot create", directory, &error))?;
        Ok(Self {
            directory: directory.to_owned(),
            files: Vec::new(),
        })
    }

    /// Writes a file with one JSON document.
    pub(super) fn document(&mut self, name: &'static str, value: &Value) -> CliResult {
        self.append(name, format!("{value:#}\n").as_bytes())
    }

    /// Appends to a file, up to its size limit.
    pub(super) fn append(&mut self, name: &'static str, data: &[u8]) -> CliResult {
        let path = self.directory.join(name);
        let at = match self.files.iter().position(|one| one.name == name) {
            Some(at) => at,
            None => {
                self.files.push(CapturedFile {
                    name,
                    file: create(&path)?,
                    size: 0,
                    is_truncated: false,
                });
                self.files.len() - 1
            }
        };
        let one = &mut self.files[at];
        one.is_truncated |= one.size + data.len() as u64 > FILE_MAX_BYTES;
        if one.is_truncated {
            return Ok(());
        }
        one.size += data.len() as u64;
        one.file
            .write_all(data)
            .map_err(|error| failed("cannot write", &path, &error))
    }

    /// Returns the current size of a file in bytes.
    pub(super) fn size(&self, name: &str) -> u64 {
        let file = self.files.iter().find(|one| one.name == name);
        file.map_or(0, |one| one.size)
    }

    /// Writes `index.json`, which contains the fields of `about` and the name and size of each file.
    pub(super) fn index(&mut self, mut about: Value) -> CliResult {
        let files = self.files.iter();
        let files = files
            .map(|one| json!({"Name": one.name, "SizeBytes": one.size, "Cut": one.is_truncated}));
        about["Files"] = files.collect();
        self.document("index.json", &about)
    }

    /// Packs all files and removes the directory. Returns the archive's path and size.
    pub(super) fn archive(self) -> Result<(PathBuf, u64), CliFailure> {
        let target = archive_path(&self.directory);
        let kept = format!("the files are in {}", self.directory.display());
        // Another process may have created the archive meanwhile; do not overwrite it.
        let file = create(&target).map_err(|failure| failure.hint(kept.clone()))?;
        let size = self.pack(file).map_err(|error| {
            // Keep the captured files, but remove the incomplete archive.
            let _ = std::fs::remove_file(&target);
            failed("cannot write", &target, &error).hint(kept)
        })?;
        // On Windows, an open file can keep its directory from being removed.
        drop(self.files);
        std::fs::remove_dir_all(&self.directory)
            .map_err(|error| failed("cannot remove", &self.directory, &error))?;
        Ok((target, size))
    }

    fn pack(&self, file: File) -> std::io::Result<u64> {
        let mut tar = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        let top = Path::new(self.directory.file_name().unwrap_or_default());
        for one in &self.files {
            tar.append_path_with_name(self.directory.join(one.name), top.join(one.name))?;
        }
        let file = tar.into_inner()?.finish()?;
        file.sync_all()?;
        Ok(file.metadata()?.len())
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }
}

fn archive_path(directory: &Path) -> PathBuf {
    let mut name = directory.as_os_str().to_owned();
    name.push(".tar.gz");
    name.into()
}

/// Creates a new file that only the current user can read, because bundles contain details about the cluster.
fn create(path: &Path) -> Result<File, CliFailure> {
    platform::private_file()
        .write(true)
        .create_new(true)
        .open(path)
        .map_err(|error| failed("cannot create", path, &error))
}

fn failed(what: &str, path: &Path, error: &std::io::Error) -> CliFailure {
    CliFailure::new(
        CliExit::Negative,
        format!("{what} {}: {error}", path.display()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_truncated_at_size_limit_and_flagged_in_index() {
        let top = tempfile::tempdir().unwrap();
        let mut bundle = DebugBundle::create(&top.path().join("b")).unwrap();
        let half = vec![b'x'; usize::try_from(FILE_MAX_BYTES / 2).unwrap()];
        for _ in 0..3 {
            bundle.append("agent.log", &half).unwrap();
        }
        bundle.append("agent.log", b"even this little").unwrap();
        assert_eq!(bundle.size("agent.log"), FILE_MAX_BYTES);
        bundle.index(json!({})).unwrap();
        let index = std::fs::read(bundle.directory().join("index.json")).unwrap();
        let index: Value = serde_json::from_slice(&index).unwrap();
        assert_eq!(index["Files"][0]["Cut"], true);
        let (archive, size) = bundle.archive().unwrap();
        assert!(archive.ends_with("b.tar.gz") && size > 0);
        assert!(!top.path().join("b").exists());
        assert!(
            DebugBundle::create(&top.path().join("b")).is_err(),
            "the archive is there"
        );
    }

    #[test]
    fn archive_is_written_next_to_directory_despite_trailing_slash() {
        let top = tempfile::tempdir().unwrap();
        for name in ["one/", "two//", "three/."] {
            let mut bundle = DebugBundle::create(&top.path().join(name)).unwrap();
            bundle.append("agent.log", b"kept").unwrap();
            let (archive, _) = bundle.archive().unwrap();
            let plain = name.trim_end_matches(['/', '.']);
            assert_eq!(archive, top.path().join(format!("{plain}.tar.gz")));
            let packed = flate2::read::GzDecoder::new(File::open(&archive).unwrap());
            let mut packed = tar::Archive::new(packed);
            let names = packed.entries().unwrap();
            let names: Vec<_> = names
                .map(|one| one.unwrap().path().unwrap().into_owned())
                .collect();
            assert_eq!(names, [Path::new(plain).join("agent.log")]);
        }
        for name in ["", ".", "..", "/", "a/.."] {
            assert!(DebugBundle::create(Path::new(name)).is_err(), "{name:?}");
        }
    }

    #[test]
    fn existing_archive_is_not_overwritten() {
        let top = tempfile::tempdir().unwrap();
        let mut bundle = DebugBundle::create(&top.path().join("b")).unwrap();
        bundle.append("agent.log", b"kept").unwrap();
        std::fs::write(top.path().join("b.tar.gz"), "theirs").unwrap();
        assert!(bundle.archive().is_err());
        let read = |name| std::fs::read_to_string(top.path().join(name)).unwrap();
        assert_eq!(
            (read("b.tar.gz"), read("b/agent.log")),
            ("theirs".into(), "kept".into())
        );
    }
}
