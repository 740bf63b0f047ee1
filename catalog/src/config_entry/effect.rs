//! The effect of each setting of a config entry or service registration: it is applied, it is stored but ignored (and
//! reported), or a write with it is refused.
//!
//! Owns: the table of all settings (`table`), and finding the settings of an entry or registration that have no effect.
//! Never: applies a setting. A test fails if a field exists that is not in the table.

mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use serde_json::Value;

use super::Kind;
use super::form::same_name;

/// Maximum number of ignored settings reported for one entry or registration.
const NOTICES_MAX: usize = 16;
/// Reason id of ignored settings without a more specific one.
const DEFAULT_NOTICE_REASON: &str = "proxy.setting";
/// Explanation for a setting that is not in the table.
const UNKNOWN_SETTING: &str = "weft does not know this setting";

/// Explanation for the settings that take effect once an Envoy runs the proxy.
pub const ENVOY_BOOTSTRAP_ONLY: &str = "it only applies to Envoy, through weft connect envoy";

/// What happens to a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingEffect {
    /// The setting takes effect.
    Applied,
    /// Stored, but without effect. Responses to writes, `weft proxy status` and `weft check` report it.
    Ignored,
    /// A write with it is refused, because ignoring it would be unsafe. If it is already stored, it is reported.
    Refused,
}

/// Report about a setting that has no effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SettingNotice {
    /// Path of the setting, such as `EnvoyExtensions[0]`; empty for the whole entry.
    pub field: String,
    /// Stable reason id.
    pub reason: &'static str,
    /// Why the setting has no effect.
    pub why: &'static str,
    /// Whether a write with this setting is refused.
    pub is_refused: bool,
    /// Whether the proxy reports this setting too, with more details.
    pub is_found_by_proxy: bool,
}

impl SettingNotice {
    /// The report as a sentence about `subject`, such as `service-defaults web`.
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
        .retain(|notice| notice.field != super::STORED_NAMESPACE);
    found.notices
}

/// Finds the settings of a service registration, and of the sidecar within it, that have no effect. `json` is the
/// registration in any accepted spelling, `datacenter` the agent's datacenter.
#[must_use]
pub fn registration_notices(json: &Value, datacenter: &str) -> Vec<SettingNotice> {
    static TREE: LazyLock<SettingTree> = LazyLock::new(|| SettingTree::of(table::REGISTRATION));
    let mut found = NoticeCollector::new(datacenter);
    found.walk(&TREE, json);
    let member = |json: &Value, name: &str| {
        let members = json.as_object()?.iter();
        let mut meant = members.filter(|(key, _)| same_name(key, name));
        meant.next().map(|(_, value)| value.clone())
    };
    let sidecar = member(json, "Connect").and_then(|connect| member(&connect, "SidecarService"));
    if let Some(sidecar) = sidecar {
        "Connect.SidecarService".clone_into(&mut found.place);
        found.walk(&TREE, &sidecar);
    }
    found.notices
}

/// Whether the table has a field of a registration, such as `Weights.Passing`.
#[must_use]
pub fn covers_registration(field: &str) -> bool {
    SettingTree::of(table::REGISTRATION).covers(field)
}

/// A row of the table: settings with the same effect.
#[derive(Clone, Copy)]
struct SettingRow {
    /// Paths of the settings from the top of the entry, separated by spaces. `*` stands for any name, or at the end of
    /// a name for any rest of it. Empty: the whole entry.
    fields: &'static str,
    /// Parent objects that all have these fields, separated by spaces; empty: the fields are at the top.
    within: &'static str,
    effect: SettingEffect,
    /// Reason id of the reports.
    reason: &'static str,
    /// Why the settings have no effect.
    why: &'static str,
    /// Whether the row applies to a value. If not, the next row of the same field is tried.
    when: fn(&Value, &str) -> bool,
    /// The condition of `when` as text for the documentation; empty: all values.
    values: &'static str,
    is_found_by_proxy: bool,
    /// Whether the row also stands for all fields within the setting.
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

    /// The full path of each field: `UpstreamConfig.Defaults.Protocol`.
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

    /// Whether a field has a row, or is part of a structure with one row for all its fields.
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
        // The names in a map are chosen by users; the fields below them have rows.
        !node.rows.is_empty() || !node.children.is_empty()
    }

    fn has_row_for_all(&self) -> bool {
        let mut rows = self.rows.iter();
        rows.any(|row| {
            row.is_whole || row.effect != SettingEffect::Applied && row.values.is_empty()
        })
    }
}

/// Traverses an entry and collects reports.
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
        // Objects in a list get a path with their index; plain values of a list are checked together.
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
        // Refused settings are always included, because they decide whether the write fails.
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

/// Whether a value is neither absent, zero nor empty.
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
