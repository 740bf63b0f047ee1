//! Private files and directories.
//!
//! A mode without permissions for others, such as 0600, is mapped to an ACL for `SYSTEM`, the administrators and one
//! more account. Any other mode inherits the directory's ACL. The ACL is set as the file is created, because a handle
//! that another user opened earlier would keep its access.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::windows::io::{HandleOrInvalid, OwnedHandle};
use std::path::Path;
use std::ptr::null_mut;

use windows_sys::Win32::Storage::FileSystem::{
    CREATE_NEW, CreateDirectoryW, CreateFileW, FILE_ATTRIBUTE_NORMAL, FILE_FLAG_DELETE_ON_CLOSE,
    FILE_FLAG_OPEN_REPARSE_POINT, FILE_GENERIC_READ, FILE_GENERIC_WRITE, FILE_SHARE_DELETE,
    FILE_SHARE_READ, FILE_SHARE_WRITE, FILE_WRITE_DATA,
};

use super::files::wide_path;
use super::security::{SecurityDescriptor, access_list, own_user};
use super::{check, quoted};

/// The subset of [`OpenOptions`] that weft uses, extended with the ACL of a new file.
#[derive(Clone, Debug, Default)]
pub struct FileOptions {
    read: bool,
    write: bool,
    append: bool,
    truncate: bool,
    create: bool,
    create_new: bool,
    is_private: bool,
}

macro_rules! setters {
    ($($name:ident),*) => {$(
        pub const fn $name(&mut self, $name: bool) -> &mut Self {
            self.$name = $name;
            self
        }
    )*};
}

impl FileOptions {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    setters!(read, write, append, truncate, create, create_new);

    pub fn open(&self, path: impl AsRef<Path>) -> io::Result<File> {
        let path = path.as_ref();
        let mut options = OpenOptions::new();
        options.read(self.read).write(self.write);
        options.append(self.append).truncate(self.truncate);
        if !self.is_private {
            options.create(self.create).create_new(self.create_new);
        } else if self.create_new || (self.create && !path.exists()) {
            match self.create_private(path, 0) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists && !self.create_new => {}
                created => return created,
            }
        }
        options.open(path)
    }

    fn create_private(&self, path: &Path, flags: u32) -> io::Result<File> {
        let mut access = if self.read { FILE_GENERIC_READ } else { 0 };
        if self.append {
            access |= FILE_GENERIC_WRITE & !FILE_WRITE_DATA;
        } else if self.write {
            access |= FILE_GENERIC_WRITE;
        }
        let descriptor = SecurityDescriptor::private(path, false)?;
        let path = wide_path(path)?;
        // SAFETY: `path` is null-terminated, `descriptor` outlives the call, and the caller owns the new handle.
        let handle = unsafe {
            HandleOrInvalid::from_raw_handle(CreateFileW(
                path.as_ptr(),
                access,
                FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE,
                &descriptor.attributes(),
                CREATE_NEW,
                FILE_ATTRIBUTE_NORMAL | FILE_FLAG_OPEN_REPARSE_POINT | flags,
                null_mut(),
            ))
        };
        let handle = OwnedHandle::try_from(handle).map_err(|_| io::Error::last_os_error())?;
        Ok(handle.into())
    }
}

/// The subset of [`fs::DirBuilder`] that weft uses, extended with the ACL of a new directory.
#[derive(Clone, Debug)]
pub struct DirectoryBuilder {
    recursive: bool,
    is_private: bool,
}

impl DirectoryBuilder {
    setters!(recursive);

    pub fn create(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        if !self.is_private {
            return fs::DirBuilder::new().recursive(self.recursive).create(path);
        }
        if self.recursive {
            if path.as_os_str().is_empty() || path.is_dir() {
                return Ok(());
            }
            path.parent().map_or(Ok(()), |parent| self.create(parent))?;
        }
        match create_directory(path, &SecurityDescriptor::private(path, true)?) {
            Err(_) if self.recursive && path.is_dir() => Ok(()),
            created => created,
        }
    }
}

pub(super) fn create_directory(path: &Path, descriptor: &SecurityDescriptor) -> io::Result<()> {
    let path = wide_path(path)?;
    // SAFETY: `path` is null-terminated, and `descriptor` outlives the call.
    check(unsafe { CreateDirectoryW(path.as_ptr(), &descriptor.attributes()) })
}

const fn is_private(mode: u32) -> bool {
    mode & 0o007 == 0
}

#[must_use]
pub fn private_file() -> FileOptions {
    file_with_mode(0o600)
}

#[must_use]
pub fn file_with_mode(mode: u32) -> FileOptions {
    FileOptions {
        is_private: is_private(mode),
        ..FileOptions::new()
    }
}

#[must_use]
pub const fn private_dir() -> DirectoryBuilder {
    dir_with_mode(0o700)
}

#[must_use]
pub const fn dir_with_mode(mode: u32) -> DirectoryBuilder {
    DirectoryBuilder {
        recursive: false,
        is_private: is_private(mode),
    }
}

/// Derives a mode from the ACL, which is either private or not.
pub fn file_mode(path: &Path) -> io::Result<u32> {
    let is_shared = access_list(path)?.outsider(&own_user()?).is_some();
    let mode = if path.is_dir() { 0o755 } else { 0o644 };
    Ok(if is_shared { mode } else { mode & 0o700 })
}

/// Never widens access, because a mode does not say which accounts to add.
pub fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    if !is_private(mode) || access_list(path)?.outsider(&own_user()?).is_none() {
        return Ok(());
    }
    SecurityDescriptor::private(path, path.is_dir())?.apply_to(path)
}

/// Does nothing, because Windows has no umask: [`file_with_mode`] has already set the ACL.
pub const fn set_file_mode(_file: &File, _mode: u32) -> io::Result<()> {
    Ok(())
}

pub fn restrict_data_directory(path: &Path) -> io::Result<Option<String>> {
    // A directory with other contents may be shared with other programs, which would lose their access.
    if fs::read_dir(path)?.next().is_none() {
        // Without permission to change the ACL, the exposure is reported below.
        let _ = set_mode(path, 0o700);
    }
    secret_exposure(path, None)
}

pub fn secret_exposure(path: &Path, _data_dir: Option<&Path>) -> io::Result<Option<String>> {
    let own_user = own_user()?;
    Ok(access_list(path)?.outsider(&own_user).map(|outsider| {
        let path = quoted(path);
        format!(
            "can be used by others (account {outsider}); run icacls {path} /inheritance:d; \
             icacls {path} /remove '*{outsider}'"
        )
    }))
}

pub fn unnamed_file(dir: &Path) -> io::Result<File> {
    let path = crate::platform::temporary_path(dir)?;
    let mut options = private_file();
    options.read(true).write(true);
    options.create_private(&path, FILE_FLAG_DELETE_ON_CLOSE)
}

pub fn memory_file(_name: &str) -> io::Result<File> {
    let dir = std::env::temp_dir();
    unnamed_file(&dir).map_err(|error| {
        let message = format!(
            "cannot create a temporary file in {}: {error}; set TMP to a writable directory",
            dir.display()
        );
        io::Error::new(error.kind(), message)
    })
}
