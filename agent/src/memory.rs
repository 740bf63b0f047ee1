//! Releases memory that was needed only briefly, mainly during start-up.
//!
//! Owns: periodically dropping pages of code and constants that were read so far.
//! Never: touches a page that differs from the file on disk.

use std::time::Duration;

use rustix::mm::{Advice, madvise};

/// Pauses before the first releases: after start-up, after joining with the first views and certificates, and after the
/// first run of the periodic tasks.
const FIRST_RELEASE_PAUSES: [Duration; 3] = [
    Duration::from_secs(3),
    Duration::from_secs(5),
    Duration::from_secs(15),
];
/// Interval afterwards, so that memory for a rare request or task is not kept forever.
const RELEASE_INTERVAL: Duration = Duration::from_mins(5);

/// Libraries that the program is linked with. Like the program itself, they stay mapped while it runs.
const LIBRARIES: [&str; 4] = ["libc.so", "libm.so", "libgcc_s.so", "ld-linux"];

/// A part of the address space, `[start, end)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AddressRange {
    start: usize,
    end: usize,
}

/// Releases every clean page of the binary some seconds after the start, and then every few minutes. Never returns.
///
/// A page that is still in use is mapped again from the page cache, at the cost of a minor fault. Pages that only
/// start-up needed (parsing arguments and configuration, opening the log, forming the cluster) stay released.
pub async fn release_periodically() {
    for pause in FIRST_RELEASE_PAUSES
        .into_iter()
        .chain(std::iter::repeat(RELEASE_INTERVAL))
    {
        tokio::time::sleep(pause).await;
        release_clean_pages().await;
    }
}

async fn release_clean_pages() {
    // The kernel walks the page tables to produce this file, so the read must not block a worker thread.
    let released = tokio::task::spawn_blocking(|| {
        let smaps = std::fs::read_to_string("/proc/self/smaps")?;
        let ranges = clean_code(&smaps, address_of_own_code());
        Ok::<usize, std::io::Error>(ranges.into_iter().map(release).sum())
    });
    match released.await {
        Ok(Ok(bytes)) => tracing::debug!(bytes, "released the clean pages of the binary"),
        Ok(Err(error)) => {
            tracing::debug!(%error, "cannot release the pages of the binary: smaps is not readable")
        }
        // The runtime is shutting down.
        Err(_) => {}
    }
}

/// An address within this program's code.
fn address_of_own_code() -> usize {
    address_of_own_code as fn() -> usize as usize
}

/// The mappings of the file that contains the code at `address`, and those of [`LIBRARIES`]. Leaves out mappings that
/// are writable or have a page that differs from the file (relocated constants). These files are never unmapped, so the
/// ranges stay valid; those of other libraries might not.
///
/// Source: proc(5), `/proc/PID/smaps`.
fn clean_code(smaps: &str, address: usize) -> Vec<AddressRange> {
    let mut mappings: Vec<MemoryMapping<'_>> = Vec::new();
    for line in smaps.lines() {
        if let Some(mapping) = MemoryMapping::parse(line) {
            mappings.push(mapping);
        } else if let (Some(size), Some(last)) =
            (line.strip_prefix("Anonymous:"), mappings.last_mut())
        {
            last.clean = size.trim() == "0 kB";
        }
    }
    let contains =
        |mapping: &&MemoryMapping<'_>| (mapping.range.start..mapping.range.end).contains(&address);
    let Some(file) = mappings.iter().find(contains).map(|mapping| mapping.file) else {
        return Vec::new();
    };
    let ours = mappings
        .iter()
        .filter(|mapping| mapping.file == file || mapping.is_of_library());
    ours.filter(|mapping| mapping.clean && mapping.is_private_and_read_only())
        .map(|mapping| mapping.range)
        .collect()
}

struct MemoryMapping<'l> {
    range: AddressRange,
    permissions: &'l str,
    /// Device and inode.
    file: (&'l str, &'l str),
    /// File name without its directory; empty without a file.
    name: &'l str,
    /// No page differs from the file.
    clean: bool,
}

impl<'l> MemoryMapping<'l> {
    /// Returns `None` for a line that does not begin a mapping.
    fn parse(line: &'l str) -> Option<Self> {
        let mut fields = line.split_whitespace();
        let (start, end) = fields.next()?.split_once('-')?;
        let range = AddressRange {
            start: usize::from_str_radix(start, 16).ok()?,
            end: usize::from_str_radix(end, 16).ok()?,
        };
        let (permissions, _offset) = (fields.next()?, fields.next()?);
        Some(Self {
            range,
            permissions,
            file: (fields.next()?, fields.next()?),
            name: fields
                .next()
                .map_or("", |path| path.rsplit('/').next().unwrap_or(path)),
            clean: false,
        })
    }

    fn is_of_library(&self) -> bool {
        LIBRARIES
            .iter()
            .any(|library| self.name.starts_with(library))
    }

    fn is_private_and_read_only(&self) -> bool {
        matches!(self.permissions, "r--p" | "r-xp")
    }
}

#[expect(
    unsafe_code,
    reason = "madvise takes addresses; there is no safe form of it"
)]
fn release(range: AddressRange) -> usize {
    let bytes = range.end - range.start;
    // SAFETY: the range is a private mapping of a file that is never written through and holds no page that
    // differs from the file, so dropping its pages changes nothing that a read can see. A program that is being
    // executed cannot be written by others, and libraries are replaced by new files, not written over.
    let done = unsafe {
        madvise(
            std::ptr::with_exposed_provenance_mut(range.start),
            bytes,
            Advice::LinuxDontNeed,
        )
    };
    if done.is_ok() { bytes } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMAPS: &str = "\
1000-2000 r--p 00000000 fe:00 10 /opt/bin/weft (deleted)
Rss: 4 kB
Anonymous: 0 kB
2000-9000 r-xp 00001000 fe:00 10 /opt/bin/weft (deleted)
Anonymous: 0 kB
9000-a000 r--p 00008000 fe:00 10 /opt/bin/weft (deleted)
Anonymous: 4 kB
a000-b000 rw-p 00009000 fe:00 10 /opt/bin/weft (deleted)
Anonymous: 0 kB
b000-c000 r--p 00000000 00:00 0
Anonymous: 0 kB
d000-e000 r-xp 00000000 fe:00 11 /usr/lib/libc.so.6
Anonymous: 0 kB
e000-f000 r-xp 00000000 fe:00 12 /usr/lib/libnss_files.so.2
Anonymous: 0 kB
";

    #[test]
    fn only_unmodified_pages_of_the_program_are_released() {
        let range = |start, end| AddressRange { start, end };
        let expected = [
            range(0x1000, 0x2000),
            range(0x2000, 0x9000),
            range(0xd000, 0xe000),
        ];
        assert_eq!(clean_code(SMAPS, 0x2345), expected);
        assert_eq!(clean_code(SMAPS, 0xf000), []);
        assert_eq!(clean_code("what is this", 0x2345), []);
    }

    #[test]
    fn the_process_goes_on_unharmed() {
        let smaps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let ranges = clean_code(&smaps, address_of_own_code());
        let released: usize = ranges.into_iter().map(release).sum();
        assert!(released > 100_000, "{released}");
        assert_eq!(format!("{:?}", Some("still here")), "Some(\"still here\")");
    }
}
