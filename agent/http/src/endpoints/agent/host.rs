//! Handler for `/v1/agent/host`, which describes the machine that this agent runs on.
//!
//! The response uses the format that Consul's tools expect. Values that cannot be read are omitted and reported in
//! `Errors`.
//!
//! See the Consul HTTP API docs, "Retrieve host information", and os-release(5).

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use weft_base::platform::{self, FileSystemSpace, ProcessorInfo};
use weft_proto::json::JsonWriter;

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Mount point for which disk usage is reported, as in Consul.
const DISK_PATH: &str = "/";
/// Maximum number of processors listed, which limits the size of the response.
const PROCESSORS_MAX: usize = 1_024;

pub(crate) async fn show(call: ApiCall) -> Result<ApiReply, ApiError> {
    let wall = call.api.deps.clock.wall();
    let at = Duration::from_millis(wall.get()).as_nanos();
    // Run on a blocking thread, because collecting host information performs file I/O.
    let facts = tokio::task::spawn_blocking(move || HostReport::read(wall.get() / 1_000));
    let facts = facts
        .await
        .map_err(|error| ApiError::internal("agent.host", error.to_string()))?;
    Ok(ApiReply::json_from(|json| facts.write(json, at)))
}

/// Information about this machine. A field is `None` if it could not be read, and `errors` contains the reason.
struct HostReport {
    memory: Option<BTreeMap<String, u64>>,
    processors: Option<Vec<ProcessorInfo>>,
    host: Option<SystemInfo>,
    disk: Option<DiskUsage>,
    errors: Vec<String>,
}

impl HostReport {
    fn read(now_seconds: u64) -> Self {
        let mut errors = Vec::new();
        let memory = record_error(platform::memory_statistics(), &mut errors);
        let mut processors = record_error(platform::processors(), &mut errors);
        if let Some(all) = &mut processors {
            all.truncate(PROCESSORS_MAX);
        }
        let file_system_type = record_error(platform::file_system_type(DISK_PATH), &mut errors);
        let space = platform::file_system_space(Path::new(DISK_PATH))
            .map_err(|error| io::Error::other(format!("{DISK_PATH}: {error}")));
        let disk = record_error(space, &mut errors).map(|space| DiskUsage {
            file_system_type: file_system_type.unwrap_or_default(),
            space,
        });
        let is_virtual = processors.iter().flatten().any(has_hypervisor_flag);
        Self {
            memory,
            processors,
            host: Some(SystemInfo::read(now_seconds, is_virtual)),
            disk,
            errors,
        }
    }

    fn write(&self, json: &mut JsonWriter, at: u128) {
        json.object(|json| {
            match &self.memory {
                Some(memory) => write_memory(json.key("Memory"), memory),
                None => json.key("Memory").null(),
            }
            match &self.processors {
                Some(all) => json.key("CPU").list(all, write_processor),
                None => json.key("CPU").null(),
            }
            match &self.host {
                Some(host) => host.write(json.key("Host")),
                None => json.key("Host").null(),
            }
            match &self.disk {
                Some(disk) => disk.write(json.key("Disk")),
                None => json.key("Disk").null(),
            }
            json.key("CollectionTime").raw(&at.to_string());
            if self.errors.is_empty() {
                json.key("Errors").null()
            } else {
                json.key("Errors").strings(&self.errors)
            }
        });
    }
}

fn record_error<T>(result: io::Result<T>, errors: &mut Vec<String>) -> Option<T> {
    result.map_err(|error| errors.push(error.to_string())).ok()
}

/// Maps Consul's memory field names to `/proc/meminfo` keys. The key is empty if the value is computed or does not
/// exist on Linux.
const MEMORY: [(&str, &str); 35] = [
    ("total", "MemTotal"),
    ("available", "MemAvailable"),
    ("free", "MemFree"),
    ("active", "Active"),
    ("inactive", "Inactive"),
    ("wired", ""),
    ("laundry", ""),
    ("buffers", "Buffers"),
    ("cached", "Cached"),
    ("writeback", "Writeback"),
    ("dirty", "Dirty"),
    ("writebacktmp", "WritebackTmp"),
    ("shared", "Shmem"),
    ("slab", "Slab"),
    ("sreclaimable", "SReclaimable"),
    ("sunreclaim", "SUnreclaim"),
    ("pagetables", "PageTables"),
    ("swapcached", "SwapCached"),
    ("commitlimit", "CommitLimit"),
    ("committedas", "Committed_AS"),
    ("hightotal", "HighTotal"),
    ("highfree", "HighFree"),
    ("lowtotal", "LowTotal"),
    ("lowfree", "LowFree"),
    ("swaptotal", "SwapTotal"),
    ("swapfree", "SwapFree"),
    ("mapped", "Mapped"),
    ("vmalloctotal", "VmallocTotal"),
    ("vmallocused", "VmallocUsed"),
    ("vmallocchunk", "VmallocChunk"),
    ("hugepagestotal", "HugePages_Total"),
    ("hugepagesfree", "HugePages_Free"),
    ("hugepagesize", "Hugepagesize"),
    // These two fields are computed from the other values.
    ("used", ""),
    ("usedPercent", ""),
];

fn write_memory(json: &mut JsonWriter, memory: &BTreeMap<String, u64>) {
    let get = |name: &str| memory.get(name).copied().unwrap_or_default();
    let total = get("MemTotal");
    // Available memory does not count as used. Old kernels do not report `MemAvailable`, so estimate it in that case.
    let available_bytes = match memory.get("MemAvailable") {
        Some(available) => *available,
        None => get("MemFree") + get("Buffers") + get("Cached"),
    };
    let used = total.saturating_sub(available_bytes);
    json.object(|json| {
        for (name, kernels) in MEMORY {
            match name {
                "available" => json.key(name).number(available_bytes),
                "used" => json.key(name).number(used),
                "usedPercent" => json.key(name).raw(&percent(used, total)),
                _ => json.key(name).number(get(kernels)),
            }
        }
    });
}

fn percent(part: u64, whole: u64) -> String {
    if whole == 0 {
        return "0".to_owned();
    }
    format!("{:.4}", part as f64 * 100.0 / whole as f64)
}

/// Returns `true` if the CPU has the `hypervisor` flag, which only exists on x86.
fn has_hypervisor_flag(processor: &ProcessorInfo) -> bool {
    let flags = processor.get("flags").map_or("", String::as_str);
    flags.split_whitespace().any(|flag| flag == "hypervisor")
}

/// Maps x86 `/proc/cpuinfo` field names to their arm64 equivalents.
const ARM64_NAMES: [(&str, &str); 5] = [
    ("vendor_id", "CPU implementer"),
    ("cpu family", "CPU architecture"),
    ("model", "CPU part"),
    ("stepping", "CPU revision"),
    ("flags", "Features"),
];

fn write_processor(json: &mut JsonWriter, processor: &ProcessorInfo) {
    let text = |name: &str| {
        let on_arm64 = || processor.get(ARM64_NAMES.iter().find(|(x86, _)| *x86 == name)?.1);
        processor
            .get(name)
            .or_else(on_arm64)
            .map_or("", String::as_str)
    };
    let number = |name: &str| -> u64 {
        let digits = text(name).split(['.', ' ']).next().unwrap_or_default();
        digits.parse().unwrap_or_default()
    };
    json.object(|json| {
        json.key("cpu").number(number("processor"));
        json.key("vendorId").string(text("vendor_id"));
        json.key("family").string(text("cpu family"));
        json.key("model").string(text("model"));
        json.key("stepping").number(number("stepping"));
        json.key("physicalId").string(text("physical id"));
        json.key("coreId").string(text("core id"));
        json.key("cores").number(1);
        json.key("modelName").string(text("model name"));
        json.key("mhz").number(number("cpu MHz"));
        // The cache size is in KiB, as in `/proc/cpuinfo`.
        json.key("cacheSize").number(number("cache size"));
        json.key("flags").strings(text("flags").split_whitespace());
        json.key("microcode").string(text("microcode"));
    });
}

/// Normalizes a machine ID to a hyphenated UUID. Returns an empty string if `text` is not a valid UUID.
fn uuid_of(text: &str) -> String {
    uuid::Uuid::try_parse(text.trim()).map_or_else(|_| String::new(), |id| id.to_string())
}

struct SystemInfo {
    hostname: String,
    uptime: u64,
    boot_time: u64,
    processes: u64,
    /// `ID`, `ID_LIKE`, `VERSION_ID` and other fields of os-release.
    platform: BTreeMap<String, String>,
    kernel: String,
    machine: String,
    id: String,
    virtual_machine: bool,
}

impl SystemInfo {
    fn read(now_seconds: u64, virtual_machine: bool) -> Self {
        let uptime = platform::uptime().as_secs();
        let names = platform::kernel_names();
        // Any of these files may be missing, e.g. in a container. Treat a missing file as empty.
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let release = match read("/etc/os-release") {
            text if text.is_empty() => read("/usr/lib/os-release"),
            text => text,
        };
        let mut platform = os_release(&release);
        // Prefer `/etc/debian_version`, because Debian's os-release omits the point release.
        let debian = read("/etc/debian_version");
        if platform.get("ID").is_some_and(|id| id == "debian") && !debian.is_empty() {
            platform.insert("VERSION_ID".to_owned(), debian.trim().to_owned());
        }
        Self {
            hostname: names.host_name,
            uptime,
            boot_time: now_seconds.saturating_sub(uptime),
            processes: platform::process_ids().len() as u64,
            platform,
            kernel: names.release,
            machine: names.machine,
            id: platform::machine_ids()
                .iter()
                .map(|id| uuid_of(id))
                .find(|id| !id.is_empty())
                .unwrap_or_default(),
            virtual_machine,
        }
    }

    fn write(&self, json: &mut JsonWriter) {
        let platform = |name: &str| self.platform.get(name).map_or("", String::as_str);
        let family = match platform("ID_LIKE").split(' ').next() {
            None | Some("") => platform("ID"),
            Some(family) => family,
        };
        json.object(|json| {
            json.key("hostname").string(&self.hostname);
            json.key("uptime").number(self.uptime);
            json.key("bootTime").number(self.boot_time);
            json.key("procs").number(self.processes);
            json.key("os").string(super::go_os_name());
            json.key("platform").string(platform("ID"));
            json.key("platformFamily").string(family);
            json.key("platformVersion").string(platform("VERSION_ID"));
            json.key("kernelVersion").string(&self.kernel);
            json.key("kernelArch").string(&self.machine);
            // The kernel does not report the hypervisor type.
            json.key("virtualizationSystem").string("");
            let role = if self.virtual_machine { "guest" } else { "" };
            json.key("virtualizationRole").string(role);
            json.key("hostid").string(&self.id);
        });
    }
}

/// Parses lines of the form `NAME=value` or `NAME="value"`.
fn os_release(text: &str) -> BTreeMap<String, String> {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs
        .map(|(name, value)| (name.trim().to_owned(), value.trim_matches('"').to_owned()))
        .collect()
}

struct DiskUsage {
    file_system_type: String,
    space: FileSystemSpace,
}

impl DiskUsage {
    fn write(&self, json: &mut JsonWriter) {
        let space = self.space;
        let usable_bytes = space.used_bytes + space.available_bytes;
        let inodes_used = space.inodes.saturating_sub(space.free_inodes);
        json.object(|json| {
            json.key("path").string(DISK_PATH);
            json.key("fstype").string(&self.file_system_type);
            json.key("total").number(space.total_bytes);
            json.key("free").number(space.available_bytes);
            json.key("used").number(space.used_bytes);
            json.key("usedPercent")
                .raw(&percent(space.used_bytes, usable_bytes));
            json.key("inodesTotal").number(space.inodes);
            json.key("inodesUsed").number(inodes_used);
            json.key("inodesFree").number(space.free_inodes);
            json.key("inodesUsedPercent")
                .raw(&percent(inodes_used, space.inodes));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_memory_is_total_minus_available() {
        let memory = [("MemTotal", 102_400), ("MemAvailable", 40_960)];
        let mut json = JsonWriter::default();
        write_memory(
            &mut json,
            &memory.map(|(name, bytes)| (name.to_owned(), bytes)).into(),
        );
        let shown: serde_json::Value = serde_json::from_slice(&json.into_bytes()).unwrap();
        assert_eq!(
            (&shown["used"], &shown["usedPercent"]),
            (&61_440.into(), &60.0.into())
        );
    }

    #[test]
    fn cpu_info_is_serialized_for_x86_and_arm64() {
        let show = |values: [(&str, &str); 3]| {
            let mut json = JsonWriter::default();
            write_processor(
                &mut json,
                &values
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .into(),
            );
            serde_json::from_slice::<serde_json::Value>(&json.into_bytes()).unwrap()
        };
        let x86 = show([("model", "85"), ("cpu MHz", "2600.004"), ("flags", "a b")]);
        assert_eq!((&x86["model"], &x86["mhz"]), (&"85".into(), &2_600.into()));
        assert_eq!(x86["flags"], serde_json::json!(["a", "b"]));
        let arm64 = show([
            ("CPU part", "0xd0c"),
            ("CPU revision", "1"),
            ("Features", "fp aes"),
        ]);
        assert_eq!(
            (&arm64["model"], &arm64["stepping"]),
            (&"0xd0c".into(), &1.into())
        );
        assert_eq!(arm64["flags"], serde_json::json!(["fp", "aes"]));
    }

    #[test]
    fn os_release_parser_strips_quotes() {
        let release = os_release("ID=debian\nVERSION_ID=\"12\"\n");
        assert_eq!((&*release["ID"], &*release["VERSION_ID"]), ("debian", "12"));
    }

    #[test]
    fn machine_ids_are_normalized_to_hyphenated_uuids() {
        let id = "6d1219c7-c4c5-404a-aa1f-6d2a48adfda4";
        for text in [
            "6D1219C7-C4C5-404A-AA1F-6D2A48ADFDA4\n",
            "6d1219c7c4c5404aaa1f6d2a48adfda4\n",
        ] {
            assert_eq!(uuid_of(text), id);
        }
        assert_eq!(uuid_of("uninitialized\n"), "");
    }

    #[test]
    fn host_report_reads_local_machine() {
        let facts = HostReport::read(2_000_000_000);
        let host = facts.host.unwrap();
        assert!(host.uptime > 0 && host.boot_time < 2_000_000_000 && host.processes > 0);
        let space = facts.disk.unwrap().space;
        assert!(
            space.total_bytes >= space.used_bytes + space.available_bytes,
            "root keeps some"
        );
        if platform::IS_PORTABLE {
            assert_eq!(
                (facts.errors.len(), facts.memory, facts.processors),
                (3, None, None)
            );
        } else {
            assert_eq!(facts.errors, [""; 0]);
            assert!(!facts.processors.unwrap().is_empty());
            assert!(facts.memory.unwrap()["MemTotal"] > 0);
        }
    }

    #[test]
    fn unreadable_host_info_is_reported_in_errors() {
        let facts = HostReport {
            memory: None,
            processors: None,
            host: None,
            disk: None,
            errors: vec!["/proc/meminfo: no".to_owned()],
        };
        let mut json = JsonWriter::default();
        facts.write(&mut json, 7);
        assert_eq!(
            String::from_utf8(json.into_bytes()).unwrap(),
            r#"{"Memory":null,"CPU":null,"Host":null,"Disk":null,"CollectionTime":7,"Errors":["/proc/meminfo: no"]}"#
        );
    }
}
