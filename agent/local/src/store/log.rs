//! The append-only registration log, `registrations/log`.
//!
//! This module handles appending, syncing, compaction and recovery, and tracks the offsets of live records. It does not
//! interpret the saved objects.
//!
//! The space after the last record is preallocated with zeros, so that a sync writes only data and needs no file system
//! journal commit. When that space is exhausted, the live objects are written to a new file, which is synced and
//! renamed over the old file. A complete log therefore exists at all times.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use weft_base::platform;

use super::record::{
    self, ChecksumSalt, FILE_HEADER_BYTES, LogHeaderError, RecordOperation, RegistrationRecord,
};
use super::saved_object::{SavedObjectKey, SavedObjectKind};

/// Minimum space to preallocate for new records. If twice the size of the live objects is larger, that size is used
/// instead.
pub(super) const PREALLOCATE_MIN_BYTES: u64 = 1024 * 1024;
/// Size of each write while a new file is created.
const CHUNK_BYTES: usize = 1024 * 1024;

const LOG: &str = "log";
const TEMP_LOG: &str = "log.new";
/// Name under which a damaged log is kept.
const DAMAGED: &str = "log.corrupt";

/// A change to an object: its key and its new JSON, or `None` to remove the object.
pub(super) type RegistrationChange<'a> = (&'a SavedObjectKey, Option<&'a str>);

/// The registration log, open for writing.
pub(super) struct RegistrationLog {
    dir: PathBuf,
    file: File,
    salt: ChecksumSalt,
    /// Offset of the next record.
    end: u64,
    /// Offset below which all records are durable.
    synced: u64,
    capacity: u64,
    live: BTreeMap<SavedObjectKey, RecordOffset>,
    live_bytes: u64,
    /// True if a write or sync failed, leaving the file's content unknown. The log is rewritten before the next change.
    needs_rewrite: bool,
    /// True if the last record is not yet followed by a marker record confirming that it is durable.
    needs_end_mark: bool,
}

#[derive(Clone, Copy)]
struct RecordOffset {
    at: u64,
    len: usize,
}

/// Contents of the log on startup.
#[derive(Default)]
pub(super) struct RegistrationLogContents {
    pub(super) objects: BTreeMap<SavedObjectKey, String>,
    /// Number of corrupt regions that contained acknowledged data.
    pub(super) damaged: usize,
    /// Set if the file is intact, so that new records can be appended to it.
    pub(super) clean: Option<IntactLog>,
    pub(super) present: bool,
}

/// An intact log file and the offsets of its live records.
pub(super) struct IntactLog {
    salt: ChecksumSalt,
    end: u64,
    len: u64,
    live: BTreeMap<SavedObjectKey, RecordOffset>,
}

/// Reads the log in `dir`. If the log is corrupt, a copy is kept as `log.corrupt` and the readable objects are
/// returned.
///
/// Returns an error if the file cannot be read or was written by a newer version.
pub(super) fn read(dir: &Path) -> io::Result<RegistrationLogContents> {
    let path = dir.join(LOG);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(RegistrationLogContents::default());
        }
        Err(error) => return Err(error),
    };
    let read = match ChecksumSalt::read(&bytes) {
        Ok(salt) => scan(salt, &bytes, &path),
        Err(LogHeaderError::Damaged) => RegistrationLogContents {
            damaged: 1,
            present: true,
            ..RegistrationLogContents::default()
        },
        Err(LogHeaderError::Version(version)) => {
            let why = format!(
                "it has format {version}, but this version of weft supports only up to {}: start the version that wrote it",
                record::VERSION
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
    };
    if read.damaged > 0 {
        keep_damaged(dir, read.damaged, read.objects.len());
    }
    Ok(read)
}

fn scan(salt: ChecksumSalt, bytes: &[u8], path: &Path) -> RegistrationLogContents {
    let (records, bad) = records(salt, bytes);
    let durable = records.iter().map(|(_, record)| record.synced).max();
    let damaged = bad.iter().filter(|at| Some(**at as u64) < durable).count();
    let mut read_to = u64::MAX;
    if damaged == 0
        && let Some(from) = bad.first()
    {
        tracing::warn!(
            file.path = %path.display(),
            file.offset = from,
            "the last write of registrations was incomplete; it had not been acknowledged and is dropped"
        );
        // Discard the records after the torn record, because they belong to the same unfinished write.
        read_to = *from as u64;
    }
    let mut live: BTreeMap<SavedObjectKey, (RecordOffset, &str)> = BTreeMap::new();
    let mut end = FILE_HEADER_BYTES;
    for (place, record) in records.iter().filter(|(place, _)| place.at < read_to) {
        let key = (record.kind, record.id.to_owned());
        match record.verb {
            RecordOperation::Put => drop(live.insert(key, (*place, record.body))),
            RecordOperation::Remove => drop(live.remove(&key)),
            RecordOperation::Mark => {}
        }
        end = place.at + place.len as u64;
    }
    let clean = bad.is_empty().then(|| IntactLog {
        salt,
        end,
        len: bytes.len() as u64,
        live: live
            .iter()
            .map(|(key, (place, _))| (key.clone(), *place))
            .collect(),
    });
    RegistrationLogContents {
        objects: live
            .into_iter()
            .map(|(key, (_, body))| (key, body.to_owned()))
            .collect(),
        damaged,
        clean,
        present: true,
    }
}

/// Returns all valid records, and the offsets at which invalid data begins.
fn records(
    salt: ChecksumSalt,
    bytes: &[u8],
) -> (Vec<(RecordOffset, RegistrationRecord<'_>)>, Vec<usize>) {
    let mut records = Vec::new();
    let mut bad = Vec::new();
    let mut at = FILE_HEADER_BYTES as usize;
    let mut end = FILE_HEADER_BYTES as usize;
    while at < bytes.len() {
        if let Some((record, len)) = salt.decode(bytes, at) {
            records.push((RecordOffset { at: at as u64, len }, record));
            at += len;
            end = at;
            continue;
        }
        // Only preallocated zeros remain, so this is the normal end of the log.
        if at == end && bytes[at..].iter().all(|byte| *byte == 0) {
            break;
        }
        if bad.last() != Some(&end) {
            bad.push(end);
        }
        at = record::next_aligned_offset(at);
    }
    (records, bad)
}

/// Preserves a corrupt log as `log.corrupt` and logs an error. The original file remains in place until it is
/// rewritten.
fn keep_damaged(dir: &Path, places: usize, good: usize) {
    let log = dir.join(LOG);
    let kept = dir.join(DAMAGED);
    let _ = fs::remove_file(&kept);
    let outcome = fs::hard_link(&log, &kept);
    tracing::error!(
        file.path = %log.display(),
        file.kept_as = %kept.display(),
        kept = outcome.is_ok(),
        places,
        good,
        "saved registrations are damaged and some cannot be read; register them again"
    );
}

impl RegistrationLog {
    /// Opens the log for writing. If `clean` is given, appends to the existing file. Otherwise creates a new file
    /// containing `objects`.
    pub(super) fn begin(
        dir: &Path,
        clean: Option<IntactLog>,
        objects: &BTreeMap<SavedObjectKey, String>,
    ) -> io::Result<Self> {
        if let Some(clean) = clean {
            return Self::resume(dir, clean);
        }
        let bodies = objects.iter().map(|(key, body)| Ok((key, body.clone())));
        let log = Self::write_new_file(dir, bodies, 0)?;
        platform::rename(&dir.join(TEMP_LOG), &dir.join(LOG))?;
        log.sync_dir()?;
        Ok(log)
    }

    fn resume(dir: &Path, clean: IntactLog) -> io::Result<Self> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(dir.join(LOG))?;
        // Sync now, because after a process crash the last records may not have reached the disk yet.
        file.sync_data()?;
        Ok(Self {
            dir: dir.to_owned(),
            file,
            salt: clean.salt,
            end: clean.end,
            synced: clean.end,
            capacity: clean.len,
            live_bytes: clean.live.values().map(|place| place.len as u64).sum(),
            live: clean.live,
            needs_rewrite: false,
            needs_end_mark: true,
        })
    }

    /// Appends the changes in order. If `durable` is true, they survive a power failure once this method returns.
    ///
    /// After an error, either all or none of the changes were written. The next call resolves the uncertainty by
    /// rewriting the log.
    pub(super) fn append(
        &mut self,
        changes: &[RegistrationChange<'_>],
        durable: bool,
    ) -> io::Result<()> {
        let most: usize = changes
            .iter()
            .map(|((_, id), body)| record::size(id.len(), body.map_or(0, str::len)))
            .sum();
        if self.needs_rewrite || self.end + most as u64 > self.capacity {
            self.compact(most as u64)?;
        }
        let mut bytes = Vec::with_capacity(most);
        let mut places = Vec::with_capacity(changes.len());
        for (key, body) in changes {
            if body.is_none() && !self.live.contains_key(key) {
                continue;
            }
            let at = self.end + bytes.len() as u64;
            let before = bytes.len();
            self.encode(at, key, *body, &mut bytes);
            let len = bytes.len() - before;
            places.push((*key, body.map(|_| RecordOffset { at, len })));
        }
        if bytes.is_empty() {
            return Ok(());
        }
        let written = platform::write_all_at(&self.file, &bytes, self.end);
        let written = written.and_then(|()| {
            if durable {
                self.file.sync_data()
            } else {
                Ok(())
            }
        });
        // A failed sync is not retried, because the kernel may have discarded the data.
        self.needs_rewrite = written.is_err();
        written?;
        self.end += bytes.len() as u64;
        if durable {
            self.synced = self.end;
        }
        self.needs_end_mark = true;
        for (key, place) in places {
            self.place(key, place);
        }
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn replace_file(&mut self, file: File) {
        self.file = file;
    }

    fn encode(&self, at: u64, key: &SavedObjectKey, body: Option<&str>, out: &mut Vec<u8>) {
        let record = RegistrationRecord {
            kind: key.0,
            verb: if body.is_some() {
                RecordOperation::Put
            } else {
                RecordOperation::Remove
            },
            synced: self.synced,
            id: &key.1,
            body: body.unwrap_or_default(),
        };
        self.salt.encode(at, &record, out);
    }

    fn place(&mut self, key: &SavedObjectKey, place: Option<RecordOffset>) {
        let old = match place {
            Some(place) => {
                self.live_bytes += place.len as u64;
                self.live.insert(key.clone(), place)
            }
            None => self.live.remove(key),
        };
        self.live_bytes -= old.map_or(0, |old| old.len as u64);
    }

    /// Returns `true` if a durability marker should be appended to the log.
    pub(super) fn wants_mark(&self) -> bool {
        self.needs_end_mark && !self.needs_rewrite
    }

    /// Appends a marker record confirming that all earlier records are durable. This lets recovery distinguish
    /// corruption of the last record from a torn write. The marker is not synced, and a write error only affects the
    /// next change.
    pub(super) fn mark(&mut self) {
        self.needs_end_mark = false;
        let record = RegistrationRecord {
            kind: SavedObjectKind::Service,
            verb: RecordOperation::Mark,
            synced: self.synced,
            id: "",
            body: "",
        };
        let mut bytes = Vec::new();
        self.salt.encode(self.end, &record, &mut bytes);
        if self.end + bytes.len() as u64 <= self.capacity {
            self.needs_rewrite = platform::write_all_at(&self.file, &bytes, self.end).is_err();
            self.end += bytes.len() as u64;
        }
    }

    /// Writes the live objects to a new file with at least `more` bytes of free space, and switches to that file.
    fn compact(&mut self, more: u64) -> io::Result<()> {
        let bodies = self
            .live
            .iter()
            .map(|(key, place)| Ok((key, self.body(*place)?)));
        let new_log = Self::write_new_file(&self.dir, bodies, more)?;
        self.replace_with(&new_log.file)?;
        tracing::debug!(
            file.path = %self.dir.join(LOG).display(),
            live_bytes = new_log.live_bytes,
            from_bytes = self.end,
            "compacted the saved registrations"
        );
        *self = new_log;
        // The new file is already in place, even if syncing the directory fails.
        let synced = self.sync_dir();
        self.needs_rewrite = synced.is_err();
        synced
    }

    /// Renames the temporary file, which `new_file` has open, over the log. On error, the log is unchanged.
    fn replace_with(&mut self, new_file: &File) -> io::Result<()> {
        let path = self.dir.join(LOG);
        if platform::CAN_REPLACE_OPEN_FILE {
            return platform::rename(&self.dir.join(TEMP_LOG), &path);
        }
        // If the old file cannot be reopened, nothing must be appended to the handle that has taken its place.
        self.needs_rewrite = true;
        self.file = new_file.try_clone()?;
        let renamed = platform::rename(&self.dir.join(TEMP_LOG), &path);
        if renamed.is_err() {
            self.file = OpenOptions::new().read(true).write(true).open(path)?;
        }
        renamed
    }

    fn body(&self, place: RecordOffset) -> io::Result<String> {
        let mut bytes = vec![0; place.len];
        platform::read_exact_at(&self.file, &mut bytes, place.at)?;
        let record = self.salt.decode_one(&bytes, place.at).ok_or_else(|| {
            let why = format!("{}: damaged at {}", self.dir.join(LOG).display(), place.at);
            io::Error::new(io::ErrorKind::InvalidData, why)
        })?;
        Ok(record.body.to_owned())
    }

    /// Writes and syncs the temporary file.
    fn write_new_file<'a>(
        dir: &Path,
        bodies: impl Iterator<Item = io::Result<(&'a SavedObjectKey, String)>>,
        more: u64,
    ) -> io::Result<Self> {
        let file = platform::private_file()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            // The file is private because registrations may contain tokens.
            .open(dir.join(TEMP_LOG))?;
        // A random UUID gives 16 unpredictable bytes.
        let mut salt = [0; 16];
        let digits = weft_proto::ids::new_uuid().replace('-', "");
        hex::decode_to_slice(digits, &mut salt).map_err(io::Error::other)?;
        let mut log = Self {
            dir: dir.to_owned(),
            file,
            salt: ChecksumSalt(salt),
            end: 0,
            synced: 0,
            capacity: 0,
            live: BTreeMap::new(),
            live_bytes: 0,
            needs_rewrite: false,
            needs_end_mark: true,
        };
        let mut chunk = log.salt.header().to_vec();
        for body in bodies {
            let (key, body) = body?;
            let at = log.end + chunk.len() as u64;
            let before = chunk.len();
            log.encode(at, key, Some(&body), &mut chunk);
            let len = chunk.len() - before;
            log.place(key, Some(RecordOffset { at, len }));
            if chunk.len() >= CHUNK_BYTES {
                log.write_chunk(&mut chunk)?;
            }
        }
        log.write_chunk(&mut chunk)?;
        log.zero(more + PREALLOCATE_MIN_BYTES.max(2 * log.live_bytes))?;
        log.file.sync_all()?;
        log.synced = log.end;
        Ok(log)
    }

    fn write_chunk(&mut self, chunk: &mut Vec<u8>) -> io::Result<()> {
        platform::write_all_at(&self.file, chunk, self.end)?;
        self.end += chunk.len() as u64;
        chunk.clear();
        Ok(())
    }

    fn zero(&mut self, room: u64) -> io::Result<()> {
        // Use a static buffer, because the allocator would reuse a heap buffer for small objects and keep all of its
        // pages resident.
        static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
        let mut at = self.end;
        let end = self.end + room;
        while at < end {
            let len = (end - at).min(ZEROS.len() as u64);
            let part = &ZEROS[..usize::try_from(len).unwrap_or(ZEROS.len())];
            platform::write_all_at(&self.file, part, at)?;
            at += len;
        }
        self.capacity = end;
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        platform::sync_directory(&self.dir)
    }
}
