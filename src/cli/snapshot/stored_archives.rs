//! The archives that `save` has named, and their retention. Directories and buckets follow the same rules.

use std::path::Path;

use weft_cli::failure::CliFailure;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;

use super::archive_file::failed;

/// The beginning of every generated name.
pub(super) const NAME_PREFIX: &str = "weft-";
const NAME_SUFFIX: &str = ".snap";
/// The form of the time in a name, in which `0` stands for any digit. It has no colons, which cause problems in file
/// names.
const TIME_PATTERN: &str = "0000-00-00T00-00-00-000Z";

/// A generated name, such as `weft-2027-01-08T03-14-15-926Z.snap`. Names sort chronologically.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ArchiveName(String);

impl ArchiveName {
    pub(super) fn at(time: UnixMillis) -> Self {
        let time = rfc3339(time).replace([':', '.'], "-");
        Self(format!("{NAME_PREFIX}{time}{NAME_SUFFIX}"))
    }

    /// Returns `None` for any name that [`Self::at`] cannot generate, such as `weft-before-upgrade.snap`.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let time = name.strip_prefix(NAME_PREFIX)?.strip_suffix(NAME_SUFFIX)?;
        let form = time.replace(|letter: char| letter.is_ascii_digit(), "0");
        (form == TIME_PATTERN).then(|| Self(name.to_owned()))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the time in the name, in RFC 3339 format.
    pub(super) fn saved_at(&self) -> String {
        let time = &self.0[NAME_PREFIX.len()..][..TIME_PATTERN.len()];
        let (date, of_day) = time.split_at("0000-00-00T".len());
        format!("{date}{}", of_day.replacen('-', ":", 2).replace('-', "."))
    }
}

/// An archive with a generated name. Archives sort chronologically.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StoredArchive {
    pub(super) name: ArchiveName,
    /// The path or the URL.
    pub(super) location: String,
    pub(super) size_bytes: u64,
}

/// Returns the archives in `directory`, the oldest first.
pub(super) fn in_directory(directory: &Path) -> Result<Vec<StoredArchive>, CliFailure> {
    let unread = |error| failed("reading", directory, &error);
    let mut archives = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(unread)? {
        let entry = entry.map_err(unread)?;
        if let Some(name) = entry.file_name().to_str().and_then(ArchiveName::parse) {
            archives.push(StoredArchive {
                name,
                location: entry.path().display().to_string(),
                size_bytes: entry.metadata().map_err(unread)?.len(),
            });
        }
    }
    archives.sort();
    Ok(archives)
}

/// Returns the archives to remove, so that `keep` archives remain, including the archive `saved`. `archives` must be
/// sorted.
///
/// Archives that are newer than `saved` are neither counted nor removed. Therefore, servers that save at the same time
/// cannot remove each other's archives and leave none, and names from a wrong clock cannot displace real backups.
pub(super) fn expired<'a>(
    archives: &'a [StoredArchive],
    saved: &ArchiveName,
    keep: u32,
) -> &'a [StoredArchive] {
    let older = archives.partition_point(|archive| archive.name < *saved);
    let older_kept = usize::try_from(keep.saturating_sub(1)).unwrap_or(usize::MAX);
    &archives[..older.saturating_sub(older_kept)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_names_are_recognized() {
        let name = ArchiveName::at(UnixMillis(1_440_938_160_250));
        assert_eq!(name.as_str(), "weft-2015-08-30T12-36-00-250Z.snap");
        assert_eq!(name.saved_at(), "2015-08-30T12:36:00.250Z");
        assert_eq!(ArchiveName::parse(name.as_str()), Some(name));
        for other in [
            "weft-.snap",
            "weft-before-upgrade.snap",
            "weft-2015-08-30.snap",
            "weft-2015-08-30T12-36-00-250Z.snap.gpg",
            "weft-2015-08-30T12-36-00-250Z-copy.snap",
            "dc2/weft-2015-08-30T12-36-00-250Z.snap",
        ] {
            assert_eq!(ArchiveName::parse(other), None, "{other}");
        }
    }

    #[test]
    fn retention_removes_only_archives_older_than_the_saved_archive() {
        let name = |second: u64| ArchiveName::at(UnixMillis(second * 1_000));
        let archives: Vec<StoredArchive> = (1..=5)
            .map(|second| StoredArchive {
                name: name(second),
                location: String::new(),
                size_bytes: 1,
            })
            .collect();
        for (saved, keep, removed) in [
            (5, 1, 4),
            (5, 2, 3),
            (5, 5, 0),
            (5, 9, 0),
            (3, 2, 1),
            (1, 1, 0),
        ] {
            assert_eq!(
                expired(&archives, &name(saved), keep),
                &archives[..removed],
                "{saved}, {keep}"
            );
        }
    }
}
