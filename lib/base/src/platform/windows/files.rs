//! File identity, locks, renaming, positional I/O and file system usage.

use std::ffi::OsString;
use std::fs::{self, File, Metadata, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, IoSlice};
use std::os::windows::ffi::OsStringExt as _;
use std::os::windows::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::os::windows::io::AsRawHandle as _;
use std::path::{Component, Path, PathBuf, Prefix};
use std::time::{Duration, UNIX_EPOCH};

use windows_sys::Win32::Foundation::{
    ERROR_ACCESS_DENIED, ERROR_INVALID_FUNCTION, ERROR_IO_DEVICE, ERROR_LOCK_VIOLATION,
    ERROR_SHARING_VIOLATION,
};
use windows_sys::Win32::Storage::FileSystem::{
    BY_HANDLE_FILE_INFORMATION, FILE_FLAG_BACKUP_SEMANTICS, FILE_READ_ATTRIBUTES,
    GetDiskFreeSpaceExW, GetFileInformationByHandle, GetFinalPathNameByHandleW,
    LOCKFILE_EXCLUSIVE_LOCK, LOCKFILE_FAIL_IMMEDIATELY, LockFileEx, UnlockFileEx,
};
use windows_sys::Win32::System::IO::OVERLAPPED;

use super::{FileOptions, check, has_code, private_file, unavailable, wide};
use crate::platform::{FileIdentity, FileLock, FileSystemSpace};

/// Only NTFS can replace an open file.
pub const CAN_REPLACE_OPEN_FILE: bool = false;

/// Pauses between attempts to rename a file that is in use, which add up to about two seconds.
const RENAME_PAUSES_MILLIS: [u64; 9] = [5, 10, 20, 40, 80, 160, 320, 640, 700];
/// Paths of this length need the `\\?\` prefix. The limit for a directory is 12 below `MAX_PATH`.
const SHORT_PATH_UNITS_MAX: usize = 247;

/// Converts a path for a Windows function, with the prefix that a long path needs.
pub(super) fn wide_path(path: &Path) -> io::Result<Vec<u16>> {
    let path = std::path::absolute(path)?;
    let is_on_drive = matches!(
        path.components().next(),
        Some(Component::Prefix(prefix)) if matches!(prefix.kind(), Prefix::Disk(_))
    );
    if is_on_drive && path.as_os_str().len() > SHORT_PATH_UNITS_MAX {
        let mut long = OsString::from(r"\\?\");
        long.push(&path);
        return wide(long);
    }
    wide(path)
}

pub fn open_without_blocking(options: &mut FileOptions, path: &Path) -> io::Result<File> {
    options.open(path)
}

/// Windows has no numeric owners, so every file is reported as owned by user 0.
#[must_use]
pub const fn file_owner(_metadata: &Metadata) -> u32 {
    0
}

pub fn set_owner(_path: &Path, user: Option<u32>, group: Option<u32>) -> io::Result<()> {
    match user.or(group) {
        None | Some(0) => Ok(()),
        Some(_) => Err(unavailable("numeric file owners")),
    }
}

#[must_use]
pub const fn is_socket(_metadata: &Metadata) -> bool {
    false
}

impl FileIdentity {
    pub fn of(file: &File) -> io::Result<Self> {
        let mut found = BY_HANDLE_FILE_INFORMATION::default();
        // SAFETY: the handle is open, and `found` is valid for writing.
        check(unsafe { GetFileInformationByHandle(file.as_raw_handle(), &raw mut found) })?;
        Ok(Self {
            device: found.dwVolumeSerialNumber.into(),
            inode: u64::from(found.nFileIndexHigh) << 32 | u64::from(found.nFileIndexLow),
        })
    }

    pub fn at(path: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        Self::of(&options.access_mode(FILE_READ_ATTRIBUTES).open(path)?)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileRevision {
    size_bytes: u64,
    created: u64,
    written: u64,
}

impl FileRevision {
    #[must_use]
    pub fn of(metadata: &Metadata) -> Self {
        Self {
            size_bytes: metadata.file_size(),
            created: metadata.creation_time(),
            written: metadata.last_write_time(),
        }
    }
}

#[must_use]
pub fn modification_time(metadata: &Metadata) -> (i64, i64) {
    let modified = metadata.modified().unwrap_or(UNIX_EPOCH);
    let since = modified.duration_since(UNIX_EPOCH).unwrap_or_default();
    (since.as_secs().cast_signed(), since.subsec_nanos().into())
}

#[must_use]
pub fn is_removed_file<F>(_file: F) -> bool {
    false
}

/// Unlike on Unix, this function moves the file's position.
pub fn read_exact_at(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        let read = file.seek_read(buffer, offset)?;
        if read == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        buffer = &mut buffer[read..];
        offset += read as u64;
    }
    Ok(())
}

/// Unlike on Unix, this function moves the file's position.
pub fn write_all_at(file: &File, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = file.seek_write(bytes, offset)?;
        if written == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
        bytes = &bytes[written..];
        offset += written as u64;
    }
    Ok(())
}

pub fn write_all_vectored_at(
    file: &File,
    slices: &mut [IoSlice<'_>],
    mut offset: u64,
) -> io::Result<()> {
    for slice in slices {
        write_all_at(file, slice, offset)?;
        offset += slice.len() as u64;
    }
    Ok(())
}

pub fn reserve_space(file: &File, length_bytes: u64) -> io::Result<()> {
    file.set_len(length_bytes)
}

/// Requires an administrator or developer mode.
pub fn create_symlink(target: &Path, link: &Path) -> io::Result<()> {
    if link.with_file_name(target).is_dir() {
        return std::os::windows::fs::symlink_dir(target, link);
    }
    std::os::windows::fs::symlink_file(target, link)
}

pub fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

pub fn sync_directory(path: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS);
    match options
        .open(path)
        .and_then(|directory| directory.sync_all())
    {
        // NTFS flushes a directory only through a handle with write access, and network shares never do.
        Err(error) if has_code(&error, &[ERROR_ACCESS_DENIED, ERROR_INVALID_FUNCTION]) => Ok(()),
        result => result,
    }
}

/// Retries while another process, typically a virus scanner or an indexer, has one of the two files open.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let in_use = [
        ERROR_ACCESS_DENIED,
        ERROR_SHARING_VIOLATION,
        ERROR_LOCK_VIOLATION,
    ];
    for pause in RENAME_PAUSES_MILLIS {
        match fs::rename(from, to) {
            Err(error) if has_code(&error, &in_use) => {
                std::thread::sleep(Duration::from_millis(pause));
            }
            result => return result,
        }
    }
    fs::rename(from, to)
}

/// Returns the position of the locked byte, which is far beyond the end of the file. Windows enforces locks, so a lock
/// on the contents would block readers such as a log shipper.
fn lock_position() -> OVERLAPPED {
    let mut position = OVERLAPPED::default();
    position.Anonymous.Anonymous.OffsetHigh = 1 << 30;
    position
}

pub(in crate::platform) fn try_lock(file: &File) -> Result<(), TryLockError> {
    let mut position = lock_position();
    let flags = LOCKFILE_EXCLUSIVE_LOCK | LOCKFILE_FAIL_IMMEDIATELY;
    // SAFETY: the handle is open and synchronous, so `position` is not used after the call.
    let locked = unsafe { LockFileEx(file.as_raw_handle(), flags, 0, 1, 0, &raw mut position) };
    check(locked).map_err(|error| {
        if has_code(&error, &[ERROR_LOCK_VIOLATION]) {
            TryLockError::WouldBlock
        } else {
            TryLockError::Error(error)
        }
    })
}

pub(in crate::platform) fn unlock(file: &File) -> io::Result<()> {
    let mut position = lock_position();
    // SAFETY: the handle is open and synchronous, so `position` is not used after the call.
    check(unsafe { UnlockFileEx(file.as_raw_handle(), 0, 1, 0, &raw mut position) })
}

#[derive(Debug)]
pub struct NameLock {
    _lock: FileLock,
}

impl NameLock {
    pub fn try_acquire(name: &str) -> io::Result<Option<Self>> {
        let path = std::env::temp_dir().join(format!(".{name}.lock"));
        let file = private_file().write(true).create(true).open(path)?;
        match FileLock::try_acquire(&file) {
            Ok(lock) => Ok(Some(Self { _lock: lock })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

#[must_use]
pub fn disk_failure() -> io::Error {
    io::Error::from_raw_os_error(ERROR_IO_DEVICE.cast_signed())
}

pub fn file_system_space(path: &Path) -> io::Result<FileSystemSpace> {
    let path = wide_path(path)?;
    let [mut available_bytes, mut total_bytes, mut free_bytes] = [0; 3];
    // SAFETY: `path` is null-terminated, and the three outputs are valid for writing.
    check(unsafe {
        GetDiskFreeSpaceExW(
            path.as_ptr(),
            &raw mut available_bytes,
            &raw mut total_bytes,
            &raw mut free_bytes,
        )
    })?;
    Ok(FileSystemSpace {
        total_bytes,
        available_bytes,
        used_bytes: total_bytes.saturating_sub(free_bytes),
        inodes: 0,
        free_inodes: 0,
    })
}

/// Returns an empty path if the file has no name, which then fails to open.
#[must_use]
pub fn path_of_open_file(file: &File) -> PathBuf {
    let mut units = vec![0; 32_768];
    // SAFETY: the handle is open, and the buffer's length is passed with the buffer.
    let length = unsafe {
        GetFinalPathNameByHandleW(
            file.as_raw_handle(),
            units.as_mut_ptr(),
            units.len() as u32,
            0,
        )
    };
    OsString::from_wide(units.get(..length as usize).unwrap_or_default()).into()
}

#[must_use]
pub fn path_of_inherited_file(file: &File) -> PathBuf {
    path_of_open_file(file)
}

pub fn make_inheritable(_file: &File) -> io::Result<()> {
    Err(unavailable("inherited file descriptors"))
}
