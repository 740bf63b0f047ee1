//! The standard `process_*` metrics that Prometheus client libraries export.
//!
//! See the Prometheus docs, "Writing client libraries", "Process metrics".

use std::fmt::Write as _;

use weft_base::platform;

/// Resource usage of this process. A field is `None` if the value cannot be read.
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
        let memory = platform::memory_usage();
        Self {
            resident_bytes: memory.resident_bytes,
            virtual_bytes: memory.virtual_bytes,
            open_files: platform::open_file_count(),
            max_files: platform::open_file_limit(),
            cpu_seconds: Some(platform::cpu_time().as_secs_f64()),
        }
    }

    /// Appends the metrics in the OpenMetrics text format. `tasks` is the number of tokio tasks, which is reported as
    /// the number of goroutines.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_all_process_metrics_supported_by_platform() {
        let mut text = String::new();
        ProcessUsage::read().print(&mut text, 3);
        for name in [
            "open_fds",
            "max_fds",
            "resident_memory_bytes",
            "virtual_memory_bytes",
            "cpu_seconds_total",
        ] {
            let is_reported = text
                .lines()
                .any(|line| line.starts_with(&format!("process_{name} ")));
            let is_known = !(platform::IS_PORTABLE && name.contains("memory"));
            assert_eq!(is_reported, is_known, "{name}: {text}");
        }
        assert!(text.contains("\ngo_goroutines 3\n"));
    }
}
