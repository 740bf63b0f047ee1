//! Formats the results as a Markdown table with ratios to a reference system, and as a JSON file with all samples.
//! Failed benchmarks are always listed.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::metrics::{EARLIER, RowSample, median, over_rounds, ratios_by_round};
use crate::{fleet, members, scale};

/// A complete run: its environment and all results.
#[derive(Debug)]
pub(crate) struct BenchmarkRun {
    /// Start time of the run in UTC, in the format `2026-11-23T09:06:20Z`.
    pub(crate) date: String,
    pub(crate) commit: String,
    pub(crate) command: String,
    pub(crate) machine: String,
    pub(crate) rounds: usize,
    pub(crate) samples: Vec<RowSample>,
    /// Benchmarks that failed, as (row name, system, error message).
    pub(crate) failures: Vec<(String, &'static str, String)>,
}

/// Reported metrics, as (heading, metric name, number of decimals).
const COLUMNS: [(&str, &str, usize); 82] = [
    ("rate/s", "rate_per_s", 0),
    ("p50 µs", "p50_us", 0),
    ("direct p50 µs", "direct_p50_us", 0),
    ("times the direct p50", "p50_times_direct", 2),
    ("p99 µs", "p99_us", 0),
    ("CPU µs/op", "cpu_us_per_op", 1),
    ("RSS MiB", "rss_mib", 1),
    ("anonymous MiB", "anon_mib", 1),
    ("PSS MiB", "pss_mib", 1),
    ("idle CPU %", "cpu_percent_per_server", 2),
    ("first write ms", "first_write_ms", 0),
    ("first read ms", "first_stale_read_ms", 0),
    ("start CPU ms", "cpu_ms", 0),
    ("gap p50 ms", "gap_p50_ms", 0),
    ("gap max ms", "gap_max_ms", 0),
    ("acked", "accepted", 0),
    ("failed", "failed", 0),
    ("lost", "lost", 0),
    ("bytes", "body_bytes", 0),
    ("all ms", "all_answered_ms", 0),
    ("anonymous bytes/key", "anon_bytes_per_key", 0),
    ("KiB/watcher", "kib_per_watcher", 1),
    ("elections", "terms_passed", 0),
    ("p99 alone µs", "p99_alone_us", 0),
    ("spurious", "spurious_wakes", 0),
    ("load s", "load_s", 1),
    ("RSS grown MiB", "rss_grown_mib", 1),
    ("minutes", "minutes", 0),
    ("acked", "acknowledged", 0),
    ("unknown", "unknown", 0),
    ("snapshots", "snapshots_fewest", 0),
    ("RSS after MiB", "rss_after_mib", 1),
    ("KiB/connection", "kib_per_connection", 1),
    ("MiB/s", "mib_per_s", 0),
    ("direct MiB/s", "direct_mib_per_s", 0),
    ("% of the direct rate", "rate_percent_of_direct", 0),
    ("CPU s/GiB", "cpu_s_per_gib", 2),
    ("effective ms", "effective_ms", 1),
    ("requests", "requests", 0),
    ("changes", "changes", 0),
    ("token check µs", "token_check_us", 1),
    ("peak/s", "peak_per_s", 0),
    ("sent/s", "sent_per_s", 0),
    ("times the peak", "sent_times_peak", 1),
    ("plus without a connection", "unconnected_times_peak", 1),
    ("refused/s", "refused_per_s", 0),
    ("served % of peak", "goodput_percent", 0),
    ("normal after s", "recovery_s", 1),
    ("last contact max ms", "contact_max_ms", 0),
    ("polls without healthy checks", "unhealthy", 0),
    ("of them: TTL expired", "ttl_expired", 0),
    ("of them: no response", "unanswered", 0),
    ("TTL reports apart max ms", "report_gap_ms", 0),
    ("peak RSS MiB", "rss_peak_mib", 1),
    ("KiB/instance", "kib_per_instance", 2),
    ("read CPU µs", "read_cpu_us", 1),
    ("registration CPU µs", "registration_cpu_us", 1),
    ("change CPU µs", "change_cpu_us", 0),
    ("change KiB", "change_kib", 0),
    ("snapshot ms", "snapshot_ms", 0),
    ("KiB/agent", "kib_per_agent", 1),
    ("idle CPU µs/s of an agent", "idle_cpu_us_per_agent", 1),
    ("join ms", "join_ms", 0),
    ("100 joins CPU ms", "burst_cpu_ms", 0),
    ("agent start ms", "agent_start_ms", 0),
    ("agent RSS MiB", "agent_rss_mib", 1),
    ("agent anonymous MiB", "agent_anon_mib", 1),
    ("agent idle CPU %", "agent_cpu_percent", 2),
    ("server % of a core", "server_core_percent", 2),
    ("agent % of a core", "agent_core_percent", 3),
    ("agent disk KiB/s", "agent_disk_kib_per_s", 2),
    ("all joined s", "all_joined_s", 1),
    ("all have written s", "all_written_s", 1),
    ("all healthy s", "all_healthy_s", 1),
    ("all have called s", "all_called_s", 1),
    ("all noticed s", "all_noticed_s", 1),
    ("server CPU µs", "server_cpu_us", 0),
    ("DNS agent CPU µs", "dns_agent_cpu_us", 0),
    ("mesh agent CPU µs", "mesh_agent_cpu_us", 0),
    ("proxy CPU µs", "proxy_cpu_us", 0),
    ("DNS agent disk bytes", "dns_agent_disk_bytes", 0),
    ("mesh agent disk bytes", "mesh_agent_disk_bytes", 0),
];

/// Metrics that are compared between systems, as (label, metric name, whether lower is better).
const RATIOS: [(&str, &str, bool); 22] = [
    ("CPU", "cpu_us_per_op", true),
    ("rate", "rate_per_s", false),
    ("memory per key", "anon_bytes_per_key", true),
    ("gap", "gap_p50_ms", true),
    ("read", "first_stale_read_ms", true),
    ("write", "first_write_ms", true),
    ("RSS", "rss_mib", true),
    ("anonymous", "anon_mib", true),
    ("all", "all_answered_ms", true),
    ("load", "load_s", true),
    ("memory", "kib_per_connection", true),
    ("rate", "mib_per_s", false),
    ("CPU", "cpu_s_per_gib", true),
    ("time", "effective_ms", true),
    ("server CPU", "server_core_percent", true),
    ("agent CPU", "agent_core_percent", true),
    ("agent RSS", "agent_rss_mib", true),
    ("agent anonymous", "agent_anon_mib", true),
    ("joined", "all_joined_s", true),
    ("written", "all_written_s", true),
    ("healthy", "all_healthy_s", true),
    ("noticed", "all_noticed_s", true),
];

impl BenchmarkRun {
    /// Formats a Markdown section with one line per row and system: medians over the rounds, and the lowest CPU time.
    pub(crate) fn to_markdown(&self) -> String {
        let mut out = format!(
            "## {}, commit {}\n\n`{}`\n\n{}; {} round(s), medians over the rounds.\n\n",
            self.date, self.commit, self.command, self.machine, self.rounds
        );
        out.push_str(
            "| row | system | figures | times better than Consul (`mesh`, `gateway`: Envoy) |\n\
             |---|---|---|---|\n",
        );
        for row in self.rows() {
            for system in self.systems(&row) {
                let _ = writeln!(
                    out,
                    "| {row} | {system} | {} | {} |",
                    self.format_metrics(&row, system),
                    self.ratios(&row, system)
                );
            }
        }
        for (row, system, why) in &self.failures {
            let _ = writeln!(
                out,
                "| {row} | {system} | not measured: {} | |",
                why.lines().next().unwrap_or_default()
            );
        }
        out.push('\n');
        out
    }

    fn rows(&self) -> Vec<String> {
        let mut rows = Vec::new();
        for sample in &self.samples {
            if !rows.contains(&sample.row) {
                rows.push(sample.row.clone());
            }
        }
        rows
    }

    fn systems(&self, row: &str) -> Vec<&'static str> {
        let mut systems = Vec::new();
        for sample in self.samples.iter().filter(|s| s.row == row) {
            if !systems.contains(&sample.system) {
                systems.push(sample.system);
            }
        }
        systems.sort_by_key(|s| {
            let order = [
                "weft",
                EARLIER,
                "weft, one node",
                "weft, watched",
                "weft, access log",
                "envoy",
                "haproxy",
                "consul",
                "etcd",
                "nsd",
                "nginx",
                "disk",
            ];
            order.iter().position(|known| known == s)
        });
        systems
    }

    fn format_metrics(&self, row: &str, system: &str) -> String {
        match row {
            scale::EXPONENTS => return self.exponents(row, system, &scale::GROWTH),
            members::EXPONENTS => return self.exponents(row, system, &members::GROWTH),
            _ => {}
        }
        let mut parts = Vec::new();
        for (heading, metric, digits) in COLUMNS {
            let values = over_rounds(&self.samples, row, system, metric);
            if values.is_empty() || (metric == "failed" && values.iter().all(|v| *v == 0.0)) {
                continue;
            }
            if row.ends_with(fleet::change::RATIO_SUFFIX) {
                parts.push(format!("{heading} {:.2}×", median(&values)));
                continue;
            }
            let mut part = format!("{heading} {}", number(median(&values), digits));
            if values.len() > 1 && matches!(metric, "cpu_us_per_op" | "cpu_s_per_gib") {
                let least = values.iter().copied().fold(f64::INFINITY, f64::min);
                let _ = write!(part, " (min {})", number(least, digits));
            }
            parts.push(part);
        }
        parts.join(", ")
    }

    /// Formats the growth exponents of a row. Exponents above their limit are bold.
    fn exponents(&self, row: &str, system: &str, limits: &[scale::GrowthLimit]) -> String {
        let mut parts = Vec::new();
        for growth in limits {
            let values = over_rounds(&self.samples, row, system, growth.metric);
            let heading = growth.heading;
            let exponent = median(&values);
            if exponent > growth.exponent_max {
                let max = growth.exponent_max;
                parts.push(format!("**{heading} {exponent:.2}, limit {max}**"));
            } else if !values.is_empty() {
                parts.push(format!("{heading} {exponent:.2}"));
            }
        }
        parts.join(", ")
    }

    fn ratios(&self, row: &str, system: &str) -> String {
        let peer = if ["mesh.", "gateway."].iter().any(|one| row.starts_with(one)) {
            "envoy"
        } else if row.starts_with("specialist.dns") {
            "nsd"
        } else if row.starts_with("specialist.http") {
            "nginx"
        } else {
            "consul"
        };
        if system == peer {
            return String::new();
        }
        let mut parts = Vec::new();
        for (name, metric, less) in RATIOS {
            let ours = over_rounds(&self.samples, row, system, metric);
            let theirs = over_rounds(&self.samples, row, peer, metric);
            if ours.is_empty()
                || theirs.is_empty()
                || median(&theirs) == 0.0
                || median(&ours) == 0.0
            {
                continue;
            }
            let better = if less {
                median(&theirs) / median(&ours)
            } else {
                median(&ours) / median(&theirs)
            };
            parts.push(format!("{name} {better:.2}×"));
        }
        if row.contains(".paced.") {
            parts.extend(self.p99_by_round(row, system, peer));
        }
        parts.extend(self.cpu_beside_weft(row, system));
        parts.join(", ")
    }

    /// Formats the ratio of the p99 latency of `system` to that of `peer` for each round. The ratio varies too much to
    /// be summarized by a median.
    fn p99_by_round(&self, row: &str, system: &str, peer: &str) -> Option<String> {
        let ratios = ratios_by_round(&self.samples, row, system, peer, "p99_us");
        let ratios: Vec<_> = ratios.iter().map(|ratio| format!("{ratio:.2}")).collect();
        (!ratios.is_empty()).then(|| format!("p99 {} of its p99", ratios.join(" / ")))
    }

    /// Formats the CPU time relative to a baseline. weft is compared with its earlier build, and alternative
    /// configurations are compared with weft's default configuration.
    fn cpu_beside_weft(&self, row: &str, system: &str) -> Option<String> {
        let (other, label) = match system {
            "weft" => (EARLIER, "the earlier build's"),
            "weft, watched" | "weft, access log" => ("weft", "weft's"),
            _ => return None,
        };
        let metrics = [
            "cpu_us_per_op",
            "cpu_s_per_gib",
            "cpu_percent_per_server",
            "cpu_ms",
        ];
        let mut ratios = metrics
            .into_iter()
            .map(|metric| ratios_by_round(&self.samples, row, system, other, metric));
        let ratios = ratios.find(|ratios| !ratios.is_empty())?;
        Some(format!("uses {:.2} of {label} CPU", median(&ratios)))
    }

    pub(crate) fn to_json(&self) -> Value {
        let samples = self.samples.iter().map(
            |s| json!({"row": s.row, "system": s.system, "round": s.round, "figures": s.metrics}),
        );
        let failures = self
            .failures
            .iter()
            .map(|(row, system, why)| json!({"row": row, "system": system, "why": why}));
        json!({
            "date": self.date, "commit": self.commit, "command": self.command, "machine": self.machine, "rounds": self.rounds,
            "samples": samples.collect::<Vec<_>>(), "failures": failures.collect::<Vec<_>>(),
        })
    }

    /// Writes `results/DATE-COMMIT.json` in `folder`.
    pub(crate) fn save(&self, folder: &Path) -> Result<()> {
        let results = folder.join("results");
        fs::create_dir_all(&results)?;
        let name = format!("{}-{}.json", self.date.replace(':', ""), self.commit);
        fs::write(results.join(&name), format!("{:#}\n", self.to_json()))
            .with_context(|| name.clone())
    }
}

fn number(value: f64, digits: usize) -> String {
    let text = format!("{value:.digits$}");
    let (whole, fraction) = text
        .split_once('.')
        .map_or((text.as_str(), String::new()), |(w, f)| {
            (w, format!(".{f}"))
        });
    let mut grouped = String::new();
    for (position, digit) in whole.chars().enumerate() {
        if position > 0 && (whole.len() - position) % 3 == 0 && grouped != "-" {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped + &fraction
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::RowMetrics;

    fn sample(system: &'static str, round: usize, cpu: f64) -> RowSample {
        RowSample {
            row: "kv.put.64".into(),
            system,
            round,
            metrics: RowMetrics::from([("cpu_us_per_op", cpu), ("rate_per_s", 6000.0)]),
        }
    }

    fn table(rounds: usize, samples: Vec<RowSample>) -> String {
        let run = BenchmarkRun {
            date: String::new(),
            commit: String::new(),
            command: String::new(),
            machine: String::new(),
            rounds,
            samples,
            failures: Vec::new(),
        };
        run.to_markdown()
    }

    #[test]
    fn markdown_report_shows_medians_and_ratios() {
        let samples = vec![
            sample("consul", 1, 260.0),
            sample("weft", 1, 100.0),
            sample("weft", 2, 80.0),
            sample("weft", 3, 90.0),
        ];
        let run = BenchmarkRun {
            date: "2026-11-23T00:00:00Z".into(),
            commit: "abc".into(),
            command: "weft-bench kv".into(),
            machine: "2 CPUs".into(),
            rounds: 3,
            samples,
            failures: vec![("idle".into(), "weft", "it ended\nlog".into())],
        };
        let text = run.to_markdown();
        assert!(text.contains("| kv.put.64 | weft | rate/s 6,000, CPU µs/op 90.0 (min 80.0) | CPU 2.89×, rate 1.00× |"), "{text}");
        assert!(
            text.contains("| idle | weft | not measured: it ended | |"),
            "{text}"
        );
    }

    #[test]
    fn earlier_build_is_compared_within_each_round() {
        let samples = vec![
            sample("weft", 1, 90.0),
            sample(EARLIER, 1, 100.0),
            sample("weft", 2, 180.0),
            sample(EARLIER, 2, 200.0),
            sample("weft", 3, 300.0),
            sample(EARLIER, 3, 100.0),
            sample("weft", 4, 500.0),
        ];
        let text = table(4, samples);
        assert!(
            text.contains("| uses 0.90 of the earlier build's CPU |"),
            "{text}"
        );
    }

    #[test]
    fn fixed_rate_benchmark_reports_p99_ratio_per_round() {
        let samples = [
            ("weft", 1, 400.0),
            ("envoy", 1, 1e3),
            ("envoy", 2, 500.0),
            ("weft", 2, 600.0),
        ];
        let samples = samples.map(|(system, round, p99)| RowSample {
            row: "mesh.http.paced.2000".into(),
            system,
            round,
            metrics: RowMetrics::from([("p99_us", p99)]),
        });
        let text = table(2, samples.into());
        assert!(text.contains("| p99 0.40 / 1.20 of its p99 |"), "{text}");
    }

    #[test]
    fn growth_exponent_above_limit_is_shown_in_bold() {
        let sample = RowSample {
            row: scale::EXPONENTS.into(),
            system: "weft",
            round: 1,
            metrics: RowMetrics::from([("load_s", 1.0), ("read_cpu_us", 0.5)]),
        };
        let text = table(1, vec![sample]);
        assert!(
            text.contains("| load 1.00, **read CPU 0.50, limit 0.1** |"),
            "{text}"
        );
    }

    #[test]
    fn numbers_are_formatted_with_thousands_separators() {
        for (value, digits, want) in [
            (1234567.0, 0, "1,234,567"),
            (999.94, 1, "999.9"),
            (12.0, 0, "12"),
            (1000.5, 1, "1,000.5"),
        ] {
            assert_eq!(number(value, digits), want);
        }
    }
}
