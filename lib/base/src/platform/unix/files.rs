//! File permissions, file identity, positional I/O and file system usage.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions, TryLockError};
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _,
    PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::{FallocateFlags, OFlags};
use rustix::io::Errno;

use super::effective_user;
use crate::platform::{FileIdentity, FileSystemSpace};

/// Options for opening a file. On Windows, this type also carries the permissions of a new file.
pub type FileOptions = OpenOptions;

/// Whether [`rename`] can replace a file that this process has open.
pub const CAN_REPLACE_OPEN_FILE: bool = true;

/// Maximum number of slices per `pwritev` (`IOV_MAX` on Linux and macOS).
const SLICES_MAX: usize = 1_024;

/// Returns options for creating a file that only its owner can access.
#[must_use]
pub fn private_file() -> FileOptions {
    file_with_mode(0o600)
}

/// Returns options for creating a file with `mode`, subject to the umask.
#[must_use]
pub fn file_with_mode(mode: u32) -> FileOptions {
    let mut options = OpenOptions::new();
    options.mode(mode);
    options
}

/// Opens `path` with `O_NONBLOCK`, so that opening a named pipe does not wait for the other end.
pub fn open_without_blocking(options: &mut FileOptions, path: &Path) -> io::Result<File> {
    options
        .custom_flags(OFlags::NONBLOCK.bits().cast_signed())
        .open(path)
}

/// Returns a builder for directories that only their owner can access.
#[must_use]
pub fn private_dir() -> DirBuilder {
    dir_with_mode(0o700)
}

/// Returns a builder for directories with `mode`, subject to the umask.
#[must_use]
pub fn dir_with_mode(mode: u32) -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(mode);
    builder
}

/// Sets the permissions of `path` to `mode`, regardless of the umask.
pub fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Sets the permissions of an open file to `mode`, regardless of the umask.
pub fn set_file_mode(file: &File, mode: u32) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(mode))
}

/// Returns the owner, group and other permission bits.
pub fn file_mode(path: &Path) -> io::Result<u32> {
    Ok(path.metadata()?.mode() & 0o777)
}

/// Returns the user id of the file's owner.
#[must_use]
pub fn file_owner(metadata: &Metadata) -> u32 {
    metadata.uid()
}

/// Restricts a new data directory to the agent's account and the administrators. Returns a description of the problem if
/// other users keep access.
///
/// Does nothing on Unix, where the mode of the directory is the operator's choice, and its contents are private.
pub const fn restrict_data_directory(_path: &Path) -> io::Result<Option<String>> {
    Ok(None)
}

/// Returns a description of the problem and its remedy if other users can access the secret file at `path`. The owner of
/// `data_dir` is the user that the agent runs as.
pub fn secret_exposure(path: &Path, data_dir: Option<&Path>) -> io::Result<Option<String>> {
    let access = path.metadata()?;
    let directory = data_dir.map(Path::metadata).transpose()?;
    // Allow group read on a root-owned file, because a non-root service can read it only through its group or a POSIX
    // ACL, which shows up as group permissions. systemd passes credentials this way (see "Credentials" in
    // systemd.exec(5)).
    let service_user = directory.as_ref().map_or_else(effective_user, file_owner);
    let is_of_root = file_owner(&access) == 0 && service_user != 0;
    let allowed = if is_of_root { 0o640 } else { 0o600 };
    let mode = access.mode() & 0o777;
    Ok((mode & 0o077 & !allowed != 0).then(|| {
        let path = path.display();
        format!("can be used by others (mode {mode:04o}); run chmod {allowed:o} {path}")
    }))
}

pub fn create_symlink(target: &Path, link: &Path) -> io::Result<()> {
    std::os::unix::fs::symlink(target, link)
}

/// Atomically replaces `to` with `from`.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// Makes the creation, renaming and removal of the directory's files durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

pub(in crate::platform) fn try_lock(file: &File) -> Result<(), TryLockError> {
    file.try_lock()
}

pub(in crate::platform) fn unlock(file: &File) -> io::Result<()> {
    file.unlock()
}

/// Changes a file's owner without following symbolic links. Passing `None` leaves the user or group unchanged.
pub fn set_owner(path: &Path, user: Option<u32>, group: Option<u32>) -> io::Result<()> {
    std::os::unix::fs::lchown(path, user, group)
}

#[must_use]
pub fn is_socket(metadata: &Metadata) -> bool {
    metadata.file_type().is_socket()
}

impl FileIdentity {
    pub fn of(file: &File) -> io::Result<Self> {
        Ok(Self::from_metadata(&file.metadata()?))
    }

    pub fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::from_metadata(&path.metadata()?))
    }

    fn from_metadata(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
        }
    }
}

/// A value that changes whenever a file is written or replaced, even if its modification time is preserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileRevision {
    inode: u64,
    size_bytes: u64,
    changed: (i64, i64),
}

impl FileRevision {
    #[must_use]
    pub fn of(metadata: &Metadata) -> Self {
        Self {
            inode: metadata.ino(),
            size_bytes: metadata.size(),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }
}

/// Returns the modification time as `(seconds, nanoseconds)` since the Unix epoch.
#[must_use]
pub fn modification_time(metadata: &Metadata) -> (i64, i64) {
    (metadata.mtime(), metadata.mtime_nsec())
}

/// Returns `true` if `file` is a regular file that has been unlinked.
#[must_use]
pub fn is_removed_file(file: impl AsFd) -> bool {
    rustix::fs::fstat(file).is_ok_and(|status| {
        status.st_nlink == 0 && rustix::fs::FileType::from_raw_mode(status.st_mode).is_file()
    })
}

/// Fills `buffer` from `offset`, without moving the file's position.
pub fn read_exact_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    file.read_exact_at(buffer, offset)
}

/// Writes all of `bytes` at `offset`, without moving the file's position.
pub fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

/// Writes all slices consecutively, starting at `offset`, without moving the file's position.
pub fn write_all_vectored_at(
    file: &File,
    mut slices: &mut [IoSlice<'_>],
    mut offset: u64,
) -> io::Result<()> {
    if let [slice] = slices {
        return file.write_all_at(slice, offset);
    }
    IoSlice::advance_slices(&mut slices, 0);
    while !slices.is_empty() {
        let count = slices.len().min(SLICES_MAX);
        match rustix::io::pwritev(file, &slices[..count], offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                offset += written as u64;
                IoSlice::advance_slices(&mut slices, written);
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Extends an empty file to `length_bytes`, and reserves its blocks so that later writes cannot run out of space.
pub fn reserve_space(file: &File, length_bytes: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, length_bytes) {
        // Fall back to setting the length on file systems that cannot preallocate. `EOPNOTSUPP` and `ENOTSUP` are
        // identical on Linux but differ on macOS.
        Err(error) if [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS].contains(&error) => {
            file.set_len(length_bytes)
        }
        result => Ok(result?),
    }
}

/// Writes with a single system call, bypassing the standard library's buffering of `output`.
pub fn write_unbuffered(output: impl AsFd, bytes: &[u8]) -> io::Result<usize> {
    Ok(rustix::io::write(output, bytes)?)
}

/// A stream that a [`PolledOutput`] can write to.
pub trait OutputStream: AsFd {}

impl<W: AsFd> OutputStream for W {}

/// An output such as standard output, whose writer can wait with a time limit for a slow reader.
pub struct PolledOutput<W>(W);

impl<W: OutputStream> PolledOutput<W> {
    pub const fn new(output: W) -> io::Result<Self> {
        Ok(Self(output))
    }

    /// Returns `false` only on timeout. Other errors are ignored here and surface on the next write.
    #[must_use]
    pub fn wait_until_writable(&self, timeout: Duration) -> bool {
        let timeout = Timespec::try_from(timeout).ok();
        let mut outputs = [PollFd::new(&self.0, PollFlags::OUT)];
        rustix::event::poll(&mut outputs, timeout.as_ref()) != Ok(0)
    }

    /// Writes without buffering. After a successful wait, up to 4,096 bytes are written without blocking.
    pub fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        write_unbuffered(&self.0, bytes)
    }
}

/// Returns the I/O error that a failing disk produces. Used for fault injection.
#[must_use]
pub fn disk_failure() -> io::Error {
    Errno::IO.into()
}

/// Returns the size and usage of the file system that contains `path`.
pub fn file_system_space(path: &Path) -> io::Result<FileSystemSpace> {
    let found = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    Ok(FileSystemSpace {
        total_bytes: bytes(found.f_blocks),
        available_bytes: bytes(found.f_bavail),
        used_bytes: bytes(found.f_blocks.saturating_sub(found.f_bfree)),
        inodes: found.f_files,
        free_inodes: found.f_ffree,
    })
}

/// Creates a private file in `dir` and immediately unlinks it.
pub(in crate::platform) fn create_and_unlink(dir: &Path) -> io::Result<File> {
    let path = crate::platform::temporary_path(dir)?;
    let file = private_file()
        .read(true)
        .write(true)
        .create_new(true)
        .open(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}

/// Returns the path through which a child process can open the inherited `file`.
#[must_use]
pub fn path_of_inherited_file(file: &File) -> PathBuf {
    format!("/dev/fd/{}", file.as_raw_fd()).into()
}

/// Clears the close-on-exec flag, so that child processes inherit `file`.
pub fn make_inheritable(file: &File) -> io::Result<()> {
    Ok(rustix::io::fcntl_setfd(file, rustix::io::FdFlags::empty())?)
}
