//! File destination for the audit log: rotates files and resumes the log after a restart.
//!
//! Rotated files are named `<name>-<nanoseconds>.<ext>` as in Consul, and the oldest are deleted when there are too
//! many. This module does not encode lines, and reads only the last line of an existing file.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use weft_base::platform::{self, FileIdentity, FileLock};
use weft_config::runtime::AuditSinkConfig;
use weft_proto::ids::UnixMillis;

use super::destination::AuditDestination;
use super::file_end::AuditFileEnd;
use super::line::{ChainPosition, VerifiedAuditLine};

#[cfg(test)]
mod tests;

/// Delay before retrying rotation after a failed rename. The file keeps growing in the meantime.
const ROTATION_RETRY_MILLIS: u64 = 60_000;

/// Error returned when the audit log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    /// The log file cannot be opened, or the end of the previous file cannot be read. The log is left unchanged.
    #[error("cannot use the audit log {path} of audit.sink")]
    File {
        path: PathBuf,
        #[source]
        cause: io::Error,
    },
    /// The writer thread could not be spawned.
    #[error("cannot start the thread that writes the audit log")]
    Thread(#[source] io::Error),
}

/// The position at which a previous run of the agent stopped writing the log.
#[derive(Clone, Copy)]
pub(crate) struct AuditResumePoint {
    pub(crate) position: ChainPosition,
    /// Length of the partial line that the previous process left at the end of the file. That line has been removed.
    pub(crate) incomplete_bytes: u64,
}

/// An audit log destination that writes to a file and rotates it.
pub(crate) struct RotatingAuditFile {
    path: PathBuf,
    sink: AuditSinkConfig,
    current: CurrentAuditFile,
    rotation_retry_at: UnixMillis,
}

/// The file currently being written.
struct CurrentAuditFile {
    file: File,
    /// `None` if the file system does not support locks.
    _lock: Option<FileLock>,
    /// Device and inode numbers, used to detect that the file has been renamed.
    identity: FileIdentity,
    length: u64,
    started: UnixMillis,
}

impl RotatingAuditFile {
    /// Opens the log file. The hash chain resumes from the file's last line, or from the newest rotated file if this
    /// file is empty.
    pub(crate) fn open(
        path: &Path,
        sink: &AuditSinkConfig,
        now: UnixMillis,
    ) -> Result<(Self, Option<AuditResumePoint>), AuditError> {
        Self::open_and_resume(path, sink, now).map_err(|cause| AuditError::File {
            path: path.to_owned(),
            cause,
        })
    }

    fn open_and_resume(
        path: &Path,
        sink: &AuditSinkConfig,
        now: UnixMillis,
    ) -> io::Result<(Self, Option<AuditResumePoint>)> {
        fs::create_dir_all(folder_of(path))?;
        let mut log = Self {
            path: path.to_owned(),
            sink: sink.clone(),
            current: CurrentAuditFile::open(path, sink.mode, now)?,
            rotation_retry_at: UnixMillis(0),
        };
        let resume = log.resume(now)?;
        Ok((log, resume))
    }

    /// Finds the last line written by a previous process. Returns `None` if a new log should be started.
    fn resume(&mut self, now: UnixMillis) -> io::Result<Option<AuditResumePoint>> {
        let end = AuditFileEnd::read(&self.current.file)?;
        let incomplete_bytes = self.current.length.saturating_sub(end.length);
        if incomplete_bytes > 0 {
            tracing::warn!(
                reason = "audit.incomplete_line",
                file.path = %self.path.display(),
                bytes = incomplete_bytes,
                "the audit log ends with an incomplete line, because the agent was killed; it is removed"
            );
            self.current.file.set_len(end.length)?;
            self.current.length = end.length;
        }
        let position = if self.current.length > 0 {
            self.position_after(&end, now)?
        } else {
            self.position_from_rotated_files()?
        };
        let is_new = position == ChainPosition::START && incomplete_bytes == 0;
        Ok((!is_new).then_some(AuditResumePoint {
            position,
            incomplete_bytes,
        }))
    }

    /// Returns the chain position of the last line. If that line is corrupt, rotates the file unmodified and starts a
    /// new chain.
    fn position_after(&mut self, end: &AuditFileEnd, now: UnixMillis) -> io::Result<ChainPosition> {
        if let Some(line) = VerifiedAuditLine::parse(&end.last_line) {
            return Ok(line.position);
        }
        self.rotate(now)?;
        tracing::warn!(
            reason = "audit.damaged",
            file.path = %self.path.display(),
            "the last line of the audit log is damaged or not from weft; the file was renamed, and a new log begins"
        );
        Ok(ChainPosition::START)
    }

    fn position_from_rotated_files(&self) -> io::Result<ChainPosition> {
        let Some((_, newest)) = self.rotated_files()?.pop() else {
            return Ok(ChainPosition::START);
        };
        let end = AuditFileEnd::read(&File::open(newest)?)?;
        let line = VerifiedAuditLine::parse(&end.last_line);
        Ok(line.map_or(ChainPosition::START, |line| line.position))
    }

    fn is_rotation_due(&self, now: UnixMillis) -> bool {
        let age = now.get().saturating_sub(self.current.started.get());
        let is_full = self.current.length >= self.sink.rotate_bytes;
        let is_old = u128::from(age) >= self.sink.rotate_duration.as_millis();
        self.current.length > 0 && (is_full || is_old) && now >= self.rotation_retry_at
    }

    /// Renames the current file to its rotated name and opens a new file.
    fn rotate(&mut self, now: UnixMillis) -> io::Result<()> {
        self.current.file.sync_data()?;
        let name = self.next_rotated_path(now);
        if let Err(error) = name.and_then(|name| platform::rename(&self.path, &name)) {
            self.report_rotation(
                &error,
                "cannot rename the audit log; it grows until that is possible",
            );
            self.rotation_retry_at = UnixMillis(now.get() + ROTATION_RETRY_MILLIS);
            return Ok(());
        }
        self.current = CurrentAuditFile::open(&self.path, self.sink.mode, now)?;
        // Sync the directory to make the rename durable. Ignore errors, because not every file system supports this.
        let _ = platform::sync_directory(folder_of(&self.path));
        if let Err(error) = self.remove_oldest() {
            self.report_rotation(&error, "cannot remove the oldest audit logs");
        }
        Ok(())
    }

    fn report_rotation(&self, error: &io::Error, message: &str) {
        tracing::warn!(
            reason = "audit.rotation",
            file.path = %self.path.display(),
            %error,
            "{message}"
        );
    }

    /// Returns the path for the next rotated file. The number in the name is the current time in nanoseconds, increased
    /// if necessary so that names sort chronologically even after the clock is set back.
    fn next_rotated_path(&self, now: UnixMillis) -> io::Result<PathBuf> {
        let (stem, extension) = name_parts(&self.path);
        let newest = self.rotated_files()?.pop();
        let next = newest.map_or(0, |(stamp, _)| stamp.saturating_add(1));
        let stamp = now.get().saturating_mul(1_000_000).max(next);
        let name = format!("{stem}-{stamp}{extension}");
        Ok(self.path.with_file_name(name))
    }

    /// Deletes the oldest rotated files so that at most `rotate_max_files` remain.
    fn remove_oldest(&self) -> io::Result<()> {
        if self.sink.rotate_max_files == usize::MAX {
            return Ok(());
        }
        let finished = self.rotated_files()?;
        let excess = finished.len().saturating_sub(self.sink.rotate_max_files);
        let mut oldest = finished[..excess].iter();
        oldest.try_for_each(|(_, path)| fs::remove_file(path))
    }

    /// Returns the rotated files and the timestamps in their names, oldest first.
    fn rotated_files(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let (stem, extension) = name_parts(&self.path);
        let stamp_of = |name: &OsStr| {
            let rest = name.to_str()?.strip_prefix(stem.as_str())?;
            let stamp = rest.strip_prefix('-')?.strip_suffix(extension.as_str())?;
            stamp.parse::<u64>().ok()
        };
        let mut found = Vec::new();
        for entry in fs::read_dir(folder_of(&self.path))? {
            let name = entry?.file_name();
            if let Some(stamp) = stamp_of(&name) {
                found.push((stamp, self.path.with_file_name(name)));
            }
        }
        found.sort();
        Ok(found)
    }

    /// Returns the length of the current file on disk, or `None` if it has been renamed or removed, for example by
    /// logrotate.
    fn length_on_disk(&self) -> Option<u64> {
        let length = || {
            let is_current = FileIdentity::at(&self.path)? == self.current.identity;
            let metadata = is_current.then(|| self.current.file.metadata());
            Ok::<_, io::Error>(metadata.transpose()?.map(|found| found.len()))
        };
        match length() {
            Ok(length) => length,
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            // The open file is still writable even if its directory is inaccessible.
            Err(_) => Some(self.current.length),
        }
    }
}

impl AuditDestination for RotatingAuditFile {
    fn prepare(&mut self, now: UnixMillis) -> io::Result<bool> {
        match self.length_on_disk() {
            None => {
                self.current.file.sync_data()?;
                self.current = CurrentAuditFile::open(&self.path, self.sink.mode, now)?;
            }
            // The file was truncated externally, for example by logrotate's `copytruncate`.
            Some(length) if length < self.current.length => {
                self.current.length = length;
                self.current.started = now;
            }
            Some(_) if self.is_rotation_due(now) => self.rotate(now)?,
            Some(_) => {}
        }
        Ok(self.current.length == 0)
    }

    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let written = self.current.file.write(data)?;
        self.current.length += written as u64;
        Ok(written)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.current.file.sync_data()
    }
}

impl CurrentAuditFile {
    fn open(path: &Path, mode: u32, now: UnixMillis) -> io::Result<Self> {
        let file = open_to_append(path, mode)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            let message = "it is not a regular file; for standard output, set type = \"stdout\"";
            return Err(io::Error::new(ErrorKind::InvalidInput, message));
        }
        // Fail only if another process holds the lock, so that file systems without lock support still work.
        let lock = FileLock::try_acquire(&file);
        if matches!(lock, Err(TryLockError::WouldBlock)) {
            let message = "another agent writes to it; set a different path for one of the agents";
            return Err(io::Error::new(ErrorKind::ResourceBusy, message));
        }
        let length = metadata.len();
        let started = if length == 0 {
            None
        } else {
            created(&metadata)
        };
        Ok(Self {
            identity: FileIdentity::of(&file)?,
            file,
            _lock: lock.ok(),
            length,
            started: started.unwrap_or(now),
        })
    }
}

fn open_to_append(path: &Path, mode: u32) -> io::Result<File> {
    let mut options = platform::file_with_mode(mode);
    options.read(true).append(true);
    match options.clone().create_new(true).open(path) {
        Ok(file) => {
            // Set the mode explicitly, because the umask may have cleared some of its bits.
            platform::set_file_mode(&file, mode)?;
            Ok(file)
        }
        Err(error) if error.kind() == ErrorKind::AlreadyExists => options.open(path),
        Err(error) => Err(error),
    }
}

/// Returns the file's creation time, or `None` if the file system does not record it.
fn created(metadata: &Metadata) -> Option<UnixMillis> {
    let since = metadata.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since.as_millis()).ok().map(UnixMillis)
}

fn folder_of(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if folder != Path::new("") => folder,
        _ => Path::new("."),
    }
}

/// Splits a file name into its stem and its extension. The extension includes the leading dot.
fn name_parts(path: &Path) -> (String, String) {
    let text = |part: Option<&OsStr>| part.map(|part| part.to_string_lossy().into_owned());
    let extension = text(path.extension()).map_or_else(String::new, |part| format!(".{part}"));
    (text(path.file_stem()).unwrap_or_default(), extension)
}
