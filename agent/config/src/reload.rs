//! Compares two configurations key by key, and determines which changes a running agent can apply.
//!
//! See "Reloadable configuration" in Consul's "Agent configuration" docs.

use serde_json::Value;

use super::runtime::RuntimeConfig;
use super::schema::{self, ValueKind};

/// Dotted paths of the keys that differ between two configurations, in schema order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigChanges {
    /// Changed keys that a reload applies.
    pub reloadable: Vec<String>,
    /// Changed keys that require a restart. The old values remain in effect until then.
    pub needs_restart: Vec<String>,
}

impl ConfigChanges {
    /// Returns `true` if no key has changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.reloadable.is_empty() && self.needs_restart.is_empty()
    }
}

/// Returns the keys that differ between `old` and `new`. Compares the settings as written rather than the effective
/// values, so a key that neither configuration sets is never reported.
#[must_use]
pub fn config_changes(old: &RuntimeConfig, new: &RuntimeConfig) -> ConfigChanges {
    let mut out = ConfigChanges::default();
    let mut live_sections: Vec<String> = Vec::new();
    for (path, key) in schema::walk() {
        let inherited = live_sections
            .iter()
            .any(|section| path.starts_with(section.as_str()));
        if let ValueKind::Section(_) = key.kind {
            if key.reloadable {
                live_sections.push(format!("{path}."));
            }
            continue;
        }
        if value_at(&old.written_settings.0, &path) == value_at(&new.written_settings.0, &path) {
            continue;
        }
        if key.reloadable || inherited {
            out.reloadable.push(path)
        } else {
            out.needs_restart.push(path)
        }
    }
    out
}

fn value_at<'v>(value: &'v Value, path: &str) -> Option<&'v Value> {
    path.split('.')
        .try_fold(value, |value, part| value.get(part))
}
