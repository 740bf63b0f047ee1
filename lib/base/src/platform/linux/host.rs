//! Information about the host machine.
//!
//! See proc(5).

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::time::Duration;

use crate::platform::ProcessorInfo;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Returns an id that changes on every boot.
#[must_use]
pub fn boot_id() -> Option<String> {
    fs::read_to_string(BOOT_ID).ok()
}

/// Returns the available machine ids, most stable first.
#[must_use]
pub fn machine_ids() -> Vec<String> {
    ["/sys/class/dmi/id/product_uuid", "/etc/machine-id", BOOT_ID]
        .into_iter()
        .filter_map(|path| fs::read_to_string(path).ok())
        .collect()
}

#[must_use]
pub fn uptime() -> Duration {
    // Avoid /proc/uptime, because systemd can hide everything in /proc except the process directories.
    let seconds = rustix::system::sysinfo().uptime;
    Duration::from_secs(seconds.try_into().unwrap_or_default())
}

/// Returns memory statistics, keyed by the field names in `/proc/meminfo`. Sizes are in bytes, and all other values are
/// counts.
pub fn memory_statistics() -> io::Result<BTreeMap<String, u64>> {
    Ok(parse_memory(&read("/proc/meminfo")?))
}

pub fn processors() -> io::Result<Vec<ProcessorInfo>> {
    Ok(parse_processors(&read("/proc/cpuinfo")?))
}

/// Returns the type of the file system mounted at `mount_point`, such as `ext4`.
pub fn file_system_type(mount_point: &str) -> io::Result<String> {
    let mounts = read("/proc/self/mounts")?;
    let mut types = mounts.lines().filter_map(|line| {
        let mut words = line.split(' ').skip(1);
        (words.next() == Some(mount_point)).then(|| words.next().unwrap_or_default())
    });
    // The last mount at a path hides the earlier mounts.
    Ok(types.next_back().unwrap_or_default().to_owned())
}

fn read(path: &str) -> io::Result<String> {
    fs::read_to_string(path)
        .map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))
}

fn parse_memory(meminfo: &str) -> BTreeMap<String, u64> {
    let parse_line = |line: &str| {
        let (name, value) = line.split_once(':')?;
        let mut words = value.split_whitespace();
        let value: u64 = words.next()?.parse().ok()?;
        let unit = if words.next() == Some("kB") { 1_024 } else { 1 };
        Some((name.to_owned(), value.saturating_mul(unit)))
    };
    meminfo.lines().filter_map(parse_line).collect()
}

fn parse_processors(cpuinfo: &str) -> Vec<ProcessorInfo> {
    let blocks = cpuinfo.split("\n\n").map(|block| {
        let pairs = block.lines().filter_map(|line| line.split_once(':'));
        pairs
            .map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
            .collect::<ProcessorInfo>()
    });
    blocks
        .filter(|block| block.contains_key("processor"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meminfo_converts_sizes_to_bytes_and_preserves_counts() {
        let memory = parse_memory("MemTotal: 100 kB\nHugePages_Total: 3\nbad\n");
        assert_eq!(memory["MemTotal"], 102_400);
        assert_eq!((memory["HugePages_Total"], memory.len()), (3, 2));
    }

    #[test]
    fn cpuinfo_parser_skips_non_processor_blocks() {
        let found = parse_processors(
            "processor\t: 0\ncpu MHz\t: 2600.004\n\nprocessor\t: 1\n\nHardware: x\n",
        );
        assert_eq!((found.len(), found[0]["cpu MHz"].as_str()), (2, "2600.004"));
    }
}
