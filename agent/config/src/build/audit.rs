//! Builds the `audit` section, which configures the log of changes and denied requests.

use super::values::ConfigBuilder;
use crate::problem::ProblemCode;
use crate::raw::{RawAudit, RawAuditSink};
use crate::runtime::{AuditConfig, AuditOnFull, AuditPath, AuditSinkConfig};

impl ConfigBuilder<'_> {
    /// Builds the audit configuration. Returns `None` unless `audit.enabled` is true, but validates the settings either
    /// way.
    pub(super) fn audit(&mut self, raw: RawAudit) -> Option<AuditConfig> {
        let enabled = raw.enabled.unwrap_or(false);
        let sinks = raw.sink.unwrap_or_default();
        if sinks.len() > 1 {
            self.problem(
                ProblemCode::Unsupported,
                "audit.sink",
                format!("audit has {} sinks; only one is supported", sinks.len()),
                Some("keep one"),
            );
        }
        let Some((name, sink)) = sinks.into_iter().next() else {
            if enabled {
                let hint =
                    "add sink \"log\" { type = \"file\" path = \"/var/log/weft/audit.json\" }";
                let message = "audit.enabled = true needs a sink";
                self.problem(ProblemCode::Conflict, "audit.enabled", message, Some(hint));
            }
            return None;
        };
        let sink = self.audit_sink(&format!("audit.sink.{name}"), sink);
        enabled.then_some(AuditConfig { enabled, sink })
    }

    /// Builds the configuration of an audit sink. `place` is the sink's key path, used in error messages.
    fn audit_sink(&mut self, place: &str, raw: RawAuditSink) -> AuditSinkConfig {
        let key = |name: &str| format!("{place}.{name}");
        // Only validate the value, because JSON is the only supported format.
        self.choice(&key("format"), raw.format.as_deref(), &[("json", ())], ());
        let kinds = [("file", false), ("stdout", true)];
        let is_stdout = self.choice(&key("type"), raw.r#type.as_deref(), &kinds, false);
        let path = match Self::path(raw.path) {
            _ if is_stdout => AuditPath::Stdout,
            Some(path) => AuditPath::File(path),
            None => {
                let message = format!("{place} has no path");
                let hint = Some("add path = \"/var/log/weft/audit.json\", or type = \"stdout\"");
                self.problem(ProblemCode::Conflict, place, message, hint);
                AuditPath::Stdout
            }
        };
        let guarantees = [
            ("best-effort", AuditOnFull::Drop),
            ("guaranteed", AuditOnFull::Refuse),
        ];
        let kept = self.count_usize(&key("rotate_max_files"), raw.rotate_max_files, 0, 0);
        AuditSinkConfig {
            path,
            mode: self.file_mode(&key("mode"), raw.mode).unwrap_or(0o600),
            on_full: self.choice(
                &key("delivery_guarantee"),
                raw.delivery_guarantee.as_deref(),
                &guarantees,
                AuditOnFull::Drop,
            ),
            rotate_bytes: self.count_u64(
                &key("rotate_bytes"),
                // A value of 0 selects the default.
                raw.rotate_bytes.filter(|bytes| *bytes != 0),
                24 << 20,
                1,
            ),
            rotate_duration: self.duration_at_least(
                &key("rotate_duration"),
                raw.rotate_duration.as_deref(),
                "24h",
                "1s",
            ),
            rotate_max_files: if kept == 0 { usize::MAX } else { kept },
        }
    }
}
