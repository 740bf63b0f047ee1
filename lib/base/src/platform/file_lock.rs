//! Exclusive locks on files, shared between processes.

use std::fs::{File, TryLockError};

/// An exclusive lock on a file, which is released when this value is dropped. Other processes can still read the file.
#[derive(Debug)]
#[must_use = "the lock is released when it is dropped"]
pub struct FileLock {
    file: File,
}

impl FileLock {
    /// Locks `file` without waiting. The lock remains valid if the caller closes `file`.
    ///
    /// # Errors
    ///
    /// Returns [`TryLockError::WouldBlock`] if the file is already locked.
    pub fn try_acquire(file: &File) -> Result<Self, TryLockError> {
        let file = file.try_clone().map_err(TryLockError::Error)?;
        super::try_lock(&file)?;
        Ok(Self { file })
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing the file is not enough, because a child process shares the lock between its `fork` and its `exec`.
        // If unlocking fails, the lock is still released when the last descriptor is closed.
        let _ = super::unlock(&self.file);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn is_locked(path: &Path) -> bool {
        match FileLock::try_acquire(&File::open(path).unwrap()) {
            Ok(_) => false,
            Err(TryLockError::WouldBlock) => true,
            Err(TryLockError::Error(error)) => panic!("{error}"),
        }
    }

    #[test]
    fn lock_is_released_while_inherited_descriptor_is_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let file = File::create(&path).unwrap();
        let lock = FileLock::try_acquire(&file).unwrap();
        let _inherited = file.try_clone().unwrap();
        assert!(is_locked(&path));
        drop((lock, file));
        assert!(!is_locked(&path));
    }

    #[test]
    fn lock_is_held_after_file_is_closed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let _lock = FileLock::try_acquire(&File::create(&path).unwrap()).unwrap();
        assert!(is_locked(&path));
    }
}
