//! File permissions, file identity, positional I/O and file system usage.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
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

/// Maximum number of slices per `pwritev` (`IOV_MAX` on Linux and macOS).
const SLICES_MAX: usize = 1_024;

/// Returns options for creating a file that only its owner can access.
#[must_use]
pub fn private_file() -> OpenOptions {
    file_with_mode(0o600)
}

/// Returns options for creating a file with `mode`, subject to the umask.
#[must_use]
pub fn file_with_mode(mode: u32) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(mode);
    options
}

/// Opens `path` with `O_NONBLOCK`, so that opening a named pipe does not wait for the other end.
pub fn open_without_blocking(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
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
#[must_use]
pub fn file_mode(metadata: &Metadata) -> u32 {
    metadata.mode() & 0o777
}

/// Returns the user id of the file's owner.
#[must_use]
pub fn file_owner(metadata: &Metadata) -> u32 {
    metadata.uid()
}

/// Changes a file's owner without following symbolic links. Passing `None` leaves the user or group unchanged.
pub fn set_owner(path: &Path, user: Option<u32>, group: Option<u32>) -> io::Result<()> {
    std::os::unix::fs::lchown(path, user, group)
}

#[must_use]
pub fn is_socket(metadata: &Metadata) -> bool {
    metadata.file_type().is_socket()
}

/// Identifies a file by device and inode, independently of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileIdentity {
    pub device: u64,
    pub inode: u64,
}

impl FileIdentity {
    #[must_use]
    pub fn of(metadata: &Metadata) -> Self {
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

/// Waits until `output` is writable. Returns `false` only on timeout. Other errors are ignored here and surface on the
/// next write.
#[must_use]
pub fn wait_until_writable(output: impl AsFd, timeout: Duration) -> bool {
    let timeout = Timespec::try_from(timeout).ok();
    let mut outputs = [PollFd::new(&output, PollFlags::OUT)];
    rustix::event::poll(&mut outputs, timeout.as_ref()) != Ok(0)
}

/// Returns the I/O error that a failing disk produces. Used for fault injection.
#[must_use]
pub fn disk_failure() -> io::Error {
    Errno::IO.into()
}

/// Size and usage of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSystemSpace {
    pub total_bytes: u64,
    /// Free space, excluding the blocks reserved for root.
    pub available_bytes: u64,
    pub used_bytes: u64,
    pub inodes: u64,
    pub free_inodes: u64,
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
    use rand::TryRng as _;
    let number = rand::rngs::SysRng
        .try_next_u64()
        .map_err(io::Error::other)?;
    let path = dir.join(format!(".weft-{number:016x}.tmp"));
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
