//! Classifies each setting of a config entry or service registration as applied, ignored (stored and reported) or
//! rejected.
//!
//! The classification is defined in `table`, and a test ensures that it covers every field. This module only finds and
//! reports settings that have no effect.

mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use serde_json::Value;

use super::Kind;
use super::form::same_name;
use super::namespaces::STORED_NAMESPACE;

/// Maximum number of ignored settings reported for one entry or registration.
const NOTICES_MAX: usize = 16;
/// Default reason id for ignored settings.
const DEFAULT_NOTICE_REASON: &str = "proxy.setting";
/// Explanation for a setting that is not in the table.
const UNKNOWN_SETTING: &str = "weft does not know this setting";

/// Explanation for settings that only take effect if the proxy is Envoy.
pub const ENVOY_BOOTSTRAP_ONLY: &str = "it only applies to Envoy, through weft connect envoy";

/// The way in which weft handles a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingEffect {
    /// The setting takes effect.
    Applied,
    /// The setting is stored but has no effect. It is reported in write responses, by `weft proxy status` and by `weft
    /// check`.
    Ignored,
    /// Writes that contain the setting are rejected, because ignoring it would be unsafe. If the setting is already
    /// stored, it is reported instead.
    Refused,
}

/// A warning about a setting that has no effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SettingNotice {
    /// Path of the setting, such as `EnvoyExtensions[0]`. Empty if the notice applies to the whole entry.
    pub field: String,
    /// Stable reason id.
    pub reason: &'static str,
    /// Human-readable explanation of why the setting has no effect.
    pub why: &'static str,
    /// Whether a write that contains this setting is rejected.
    pub is_refused: bool,
    /// Whether the proxy reports this setting too, with more details.
    pub is_found_by_proxy: bool,
}

impl SettingNotice {
    /// Formats the notice as a message about `subject`, such as `service-defaults web`.
    #[must_use]
    pub fn message_for(&self, subject: &str) -> String {
        match self.field.as_str() {
            "" => format!("{subject} has no effect: {}", self.why),
            field => format!("{subject}: {field} has no effect: {}", self.why),
        }
    }
}

impl fmt::Display for SettingNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let field = if self.field.is_empty() {
            "the entry"
        } else {
            &self.field
        };
        write!(f, "{field} would have no effect: {}", self.why)
    }
}

/// Finds the settings of a config entry that have no effect. `json` is its content in canonical form.
pub(super) fn entry_notices(kind: Kind, json: &Value) -> Vec<SettingNotice> {
    static TREES: LazyLock<BTreeMap<Kind, SettingTree>> = LazyLock::new(|| {
        let tree = |kind: &Kind| {
            (
                *kind,
                SettingTree::of(&[&[table::COMMON], table::of(*kind)].concat()),
            )
        };
        Kind::ALL.iter().map(tree).collect()
    });
    let mut found = NoticeCollector::new("");
    if let Some(tree) = TREES.get(&kind) {
        found.walk(tree, json);
    }
    found
        .notices
        .retain(|notice| notice.field != STORED_NAMESPACE);
    found.notices
}

/// Finds the settings that have no effect in a service registration, including its embedded sidecar. `json` may use any
/// accepted spelling of the field names. `datacenter` is the agent's datacenter.
#[must_use]
pub fn registration_notices(json: &Value, datacenter: &str) -> Vec<SettingNotice> {
    static TREE: LazyLock<SettingTree> = LazyLock::new(|| SettingTree::of(table::REGISTRATION));
    let mut found = NoticeCollector::new(datacenter);
    found.walk(&TREE, json);
    let member = |json: &Value, name: &str| {
        let members = json.as_object()?.iter();
        let mut matching = members.filter(|(key, _)| same_name(key, name));
        matching.next().map(|(_, value)| value.clone())
    };
    let sidecar = member(json, "Connect").and_then(|connect| member(&connect, "SidecarService"));
    if let Some(sidecar) = sidecar {
        "Connect.SidecarService".clone_into(&mut found.place);
        found.walk(&TREE, &sidecar);
    }
    found.notices
}

/// Returns `true` if the settings table covers a service registration field, such as `Weights.Passing`.
#[must_use]
pub fn covers_registration(field: &str) -> bool {
    SettingTree::of(table::REGISTRATION).covers(field)
}

/// A row of the settings table, which groups settings that have the same effect.
#[derive(Clone, Copy)]
struct SettingRow {
    /// Space-separated paths of the settings. `*` matches any name, or any suffix if it appears at the end of a name.
    /// An empty string refers to the whole entry.
    fields: &'static str,
    /// Space-separated paths of the parent objects that contain these fields. Empty for top-level fields.
    within: &'static str,
    effect: SettingEffect,
    /// Reason id used in notices about these settings.
    reason: &'static str,
    /// Human-readable explanation of why the settings have no effect.
    why: &'static str,
    /// Predicate that selects the values to which this row applies. If it returns `false`, the next row for the same
    /// field is tried.
    when: fn(&Value, &str) -> bool,
    /// Description of the `when` condition for the documentation. Empty if the row applies to all values.
    values: &'static str,
    is_found_by_proxy: bool,
    /// Whether the row also covers all fields nested in the setting.
    is_whole: bool,
}

impl SettingRow {
    const fn new(effect: SettingEffect, fields: &'static str, why: &'static str) -> Self {
        Self {
            fields,
            within: "",
            effect,
            reason: DEFAULT_NOTICE_REASON,
            why,
            when: |value, _| is_set(value),
            values: "",
            is_found_by_proxy: false,
            is_whole: false,
        }
    }

    const fn within(mut self, places: &'static str) -> Self {
        self.within = places;
        self
    }

    const fn reason(mut self, reason: &'static str) -> Self {
        self.reason = reason;
        self
    }

    const fn when(mut self, values: &'static str, when: fn(&Value, &str) -> bool) -> Self {
        self.values = values;
        self.when = when;
        self
    }

    const fn whole(mut self) -> Self {
        self.is_whole = true;
        self
    }

    const fn found_by_proxy(mut self) -> Self {
        self.is_found_by_proxy = true;
        self
    }

    /// Returns the full path of each field, such as `UpstreamConfig.Defaults.Protocol`.
    fn paths(&self) -> Vec<String> {
        let split = |names: &'static str| match names {
            "" => vec![""],
            names => names.split_whitespace().collect(),
        };
        let mut paths = Vec::new();
        for place in split(self.within) {
            for field in split(self.fields) {
                let dot = if place.is_empty() || field.is_empty() {
                    ""
                } else {
                    "."
                };
                paths.push(format!("{place}{dot}{field}"));
            }
        }
        paths
    }
}

/// The rows of a table as a tree of field names.
#[derive(Default)]
struct SettingTree {
    rows: Vec<SettingRow>,
    children: Vec<(String, Self)>,
}

impl SettingTree {
    fn of(rows: &[SettingRow]) -> Self {
        let mut root = Self::default();
        for row in rows {
            for path in row.paths() {
                let names = path.split('.').filter(|name| !name.is_empty());
                let end = names.fold(&mut root, |node, name| node.child_or_new(name));
                end.rows.push(*row);
            }
        }
        root
    }

    fn child_or_new(&mut self, name: &str) -> &mut Self {
        let at = self.children.iter().position(|(known, _)| known == name);
        let at = at.unwrap_or_else(|| {
            self.children.push((name.to_owned(), Self::default()));
            self.children.len() - 1
        });
        &mut self.children[at].1
    }

    /// Finds the child for a key as written by a user. An exact name takes precedence over a pattern.
    fn child(&self, key: &str) -> Option<&Self> {
        let exact = self.children.iter().find(|(name, _)| same_name(key, name));
        let pattern = || {
            let mut patterns = self.children.iter();
            patterns.find(|(name, _)| {
                let begin = name.strip_suffix('*');
                begin.is_some_and(|begin| key.to_ascii_lowercase().starts_with(begin))
            })
        };
        exact.or_else(pattern).map(|(_, node)| node)
    }

    /// Returns `true` if the field has its own row, or is nested in a setting with a row that covers all nested fields.
    fn covers(&self, field: &str) -> bool {
        let mut node = self;
        for name in field.split('.') {
            if node.has_row_for_all() {
                return true;
            }
            match node.child(name) {
                Some(child) => node = child,
                None => return false,
            }
        }
        // A map with user-defined keys has no row itself, and counts as covered if the fields nested in it have rows.
        !node.rows.is_empty() || !node.children.is_empty()
    }

    fn has_row_for_all(&self) -> bool {
        let mut rows = self.rows.iter();
        rows.any(|row| {
            row.is_whole || row.effect != SettingEffect::Applied && row.values.is_empty()
        })
    }
}

/// Traverses an entry and collects notices about settings that have no effect.
struct NoticeCollector<'a> {
    datacenter: &'a str,
    /// Path of the current value.
    place: String,
    notices: Vec<SettingNotice>,
}

impl<'a> NoticeCollector<'a> {
    const fn new(datacenter: &'a str) -> Self {
        Self {
            datacenter,
            place: String::new(),
            notices: Vec::new(),
        }
    }

    fn walk(&mut self, node: &SettingTree, value: &Value) {
        // Visit objects in a list individually, so that their path includes the index. A list of scalars is checked as
        // a single value.
        if let Value::Array(items) = value
            && items.iter().any(Value::is_object)
        {
            for (at, item) in items.iter().enumerate() {
                self.at(&format!("[{at}]"), |walk| walk.walk(node, item));
            }
            return;
        }
        let mut rows = node.rows.iter();
        let row = rows.find(|row| (row.when)(value, self.datacenter));
        if let Some(row) = row.filter(|row| row.effect != SettingEffect::Applied) {
            self.add_notice(row);
            return;
        }
        let (false, Value::Object(members)) = (node.children.is_empty(), value) else {
            return;
        };
        for (key, value) in members {
            let dot = if self.place.is_empty() { "" } else { "." };
            self.at(&format!("{dot}{key}"), |walk| match node.child(key) {
                Some(child) => walk.walk(child, value),
                None if is_set(value) => {
                    walk.add_notice(&SettingRow::new(
                        SettingEffect::Ignored,
                        "",
                        UNKNOWN_SETTING,
                    ));
                }
                None => {}
            });
        }
    }

    fn at(&mut self, step: &str, then: impl FnOnce(&mut Self)) {
        let length = self.place.len();
        self.place.push_str(step);
        then(self);
        self.place.truncate(length);
    }

    fn add_notice(&mut self, row: &SettingRow) {
        // Record rejected settings even beyond `NOTICES_MAX`, because they determine whether the write fails.
        let is_refused = row.effect == SettingEffect::Refused;
        if self.notices.len() < NOTICES_MAX || is_refused {
            self.notices.push(SettingNotice {
                field: self.place.clone(),
                reason: row.reason,
                why: row.why,
                is_refused,
                is_found_by_proxy: row.is_found_by_proxy,
            });
        }
    }
}

/// Returns `true` if the value is not null, false, zero or empty.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => !matches!(number.to_string().as_str(), "0" | "0.0"),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => items.iter().any(is_set),
        Value::Object(members) => members.values().any(is_set),
    }
}
