//! The `process_*` metrics that every Prometheus client library has, read from `/proc/self`.
//!
//! Source: Prometheus docs, "Writing client libraries", "Process metrics".

use std::fmt::Write as _;

/// Resources that this process uses. Values that cannot be read are left out.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ProcessUsage {
    pub(crate) resident_bytes: Option<u64>,
    virtual_bytes: Option<u64>,
    open_files: Option<u64>,
    max_files: Option<u64>,
    cpu_seconds: Option<f64>,
}

impl ProcessUsage {
    pub(crate) fn read() -> Self {
        let file = |name| std::fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
        let open_files = std::fs::read_dir("/proc/self/fd").ok();
        Self {
            // Reading the directory opens one file itself.
            open_files: open_files.map(|files| (files.count() as u64).saturating_sub(1)),
            ..Self::parse(&file("status"), &file("stat"), &file("limits"))
        }
    }

    fn parse(status: &str, stat: &str, limits: &str) -> Self {
        let memory = |label: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(label))?;
            let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
            Some(kibibytes * 1_024)
        };
        let max_files = limits
            .lines()
            .find_map(|line| line.strip_prefix("Max open files"))
            .and_then(|line| line.split_whitespace().next()?.parse().ok());
        // The command's name may contain spaces; the text after its closing parenthesis does not. utime and stime are
        // fields 14 and 15 in proc(5), and the first one here is field 3.
        let ticks = stat.rsplit_once(')').and_then(|(_, rest)| {
            let mut fields = rest.split_whitespace().skip(11);
            let user: u64 = fields.next()?.parse().ok()?;
            let system: u64 = fields.next()?.parse().ok()?;
            Some(user + system)
        });
        Self {
            resident_bytes: memory("VmRSS:"),
            virtual_bytes: memory("VmSize:"),
            open_files: None,
            max_files,
            cpu_seconds: ticks.map(|ticks| ticks as f64 / TICKS_PER_SECOND),
        }
    }

    /// Appends the metrics in OpenMetrics' text format. `tasks` is the number of tokio tasks, which takes the place of
    /// goroutines.
    pub(crate) fn print(&self, out: &mut String, tasks: usize) {
        let mut gauge = |name, help, value: Option<u64>| {
            if let Some(value) = value {
                let _ = writeln!(
                    out,
                    "# HELP {name} {help}.\n# TYPE {name} gauge\n{name} {value}"
                );
            }
        };
        gauge(
            "process_open_fds",
            "Number of open file descriptors",
            self.open_files,
        );
        gauge(
            "process_max_fds",
            "Maximum number of open file descriptors",
            self.max_files,
        );
        gauge(
            "process_resident_memory_bytes",
            "Resident memory size in bytes",
            self.resident_bytes,
        );
        gauge(
            "process_virtual_memory_bytes",
            "Virtual memory size in bytes",
            self.virtual_bytes,
        );
        gauge(
            "go_goroutines",
            "Number of tokio tasks, in place of goroutines",
            Some(tasks as u64),
        );
        if let Some(seconds) = self.cpu_seconds {
            let name = "process_cpu_seconds";
            let help = "Total user and system CPU time spent in seconds";
            let _ = writeln!(
                out,
                "# HELP {name} {help}.\n# TYPE {name} counter\n{name}_total {seconds}"
            );
        }
    }
}

/// `USER_HZ`, which is 100 on all processors that weft is built for.
const TICKS_PER_SECOND: f64 = 100.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_found_in_procs_files() {
        let found = ProcessUsage::parse(
            "Name:\tweft\nVmSize:\t  2048 kB\nVmRSS:\t    12 kB\n",
            "7 (a) b) S 1 7 7 0 -1 4194560 1 0 0 0 250 50 0 0 20 0 9 0 1 2097152 3",
            "Limit                     Soft Limit           Hard Limit           Units\nMax open files            1024                 524288               files\n",
        );
        assert_eq!(
            (
                found.resident_bytes,
                found.virtual_bytes,
                found.max_files,
                found.cpu_seconds
            ),
            (Some(12_288), Some(2_097_152), Some(1_024), Some(3.0))
        );
        assert_eq!(ProcessUsage::parse("", "", ""), ProcessUsage::default());
    }

    #[test]
    fn this_process_has_all_of_them() {
        let mut text = String::new();
        ProcessUsage::read().print(&mut text, 3);
        for name in [
            "open_fds",
            "max_fds",
            "resident_memory_bytes",
            "virtual_memory_bytes",
            "cpu_seconds_total",
        ] {
            assert!(
                text.lines()
                    .any(|line| line.starts_with(&format!("process_{name} "))),
                "{name}: {text}"
            );
        }
        assert!(text.contains("\ngo_goroutines 3\n"));
    }
}
