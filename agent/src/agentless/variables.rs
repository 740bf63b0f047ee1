//! Reads the `WEFT_SIDECAR_*` environment variables, and collects every problem with the name of its variable.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;

const PREFIX: &str = "WEFT_SIDECAR_";

/// The sidecar's variables. Methods take names without the prefix.
pub(super) struct SidecarVariables {
    values: BTreeMap<String, String>,
    known: Vec<&'static str>,
    problems: Vec<String>,
}

impl SidecarVariables {
    pub(super) fn new(environment: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let mut variables = Self {
            values: BTreeMap::new(),
            known: Vec::new(),
            problems: Vec::new(),
        };
        for (name, value) in environment {
            let name = name.to_string_lossy();
            let Some(name) = name.strip_prefix(PREFIX) else {
                continue;
            };
            match value.to_str() {
                Some(value) => drop(variables.values.insert(name.into(), value.trim().into())),
                None => variables.problem(name, "is not UTF-8"),
            }
        }
        variables
    }

    /// Returns the value of a variable. An empty value counts as unset, because templates produce empty values.
    pub(super) fn text(&mut self, name: &'static str) -> Option<String> {
        self.known.push(name);
        let value = self.values.get(name)?;
        (!value.is_empty()).then(|| value.clone())
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.values.get(name).is_some_and(|value| !value.is_empty())
    }

    /// Returns the parsed value, or `None` if the variable is unset or invalid. The problem quotes the value, so this
    /// method must not be used for secrets.
    pub(super) fn parsed<T>(
        &mut self,
        name: &'static str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let text = self.text(name)?;
        self.checked(name, &text, expected, parse)
    }

    /// Like [`Self::parsed`], but for a comma-separated list.
    pub(super) fn list<T>(
        &mut self,
        name: &'static str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Vec<T> {
        let text = self.text(name);
        let items = text.iter().flat_map(|text| text.split(','));
        items
            .filter_map(|item| self.checked(name, item.trim(), expected, &parse))
            .collect()
    }

    fn checked<T>(
        &mut self,
        name: &str,
        text: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let value = parse(text);
        if value.is_none() {
            self.problem(name, format!("needs {expected}, not {text:?}"));
        }
        value
    }

    pub(super) fn flag(&mut self, name: &'static str) -> bool {
        self.parsed(name, "true or false", weft_base::parse_bool)
            .unwrap_or_default()
    }

    pub(super) fn require(&mut self, name: &str, purpose: &str) {
        if !self.is_set(name) {
            self.problem(name, format!("is not set; it names {purpose}"));
        }
    }

    /// Reports each of `names` that is set although `needed` is not.
    pub(super) fn require_for(&mut self, needed: &str, names: &[&str]) {
        for name in names {
            if self.is_set(name) && !self.is_set(needed) {
                self.problem(name, format!("has no effect without {PREFIX}{needed}"));
            }
        }
    }

    /// Reports a problem if more than one of `names` is set.
    pub(super) fn allow_one_of(&mut self, names: &[&str]) {
        let set: Vec<_> = names.iter().filter(|name| self.is_set(name)).collect();
        if let [first, second, ..] = set[..] {
            self.problem(first, format!("cannot be combined with {PREFIX}{second}"));
        }
    }

    pub(super) fn problem(&mut self, name: &str, text: impl Display) {
        self.problems.push(format!("{PREFIX}{name} {text}"));
    }

    /// Returns all problems, including the variables that were never read.
    pub(super) fn finish(mut self) -> Vec<String> {
        for name in std::mem::take(&mut self.values).into_keys() {
            if self.known.contains(&name.as_str()) {
                continue;
            }
            let known = self.known.iter().map(|known| (known, known));
            let nearest = weft_base::nearest_name(&name, known, weft_base::likely_edits(&name));
            let hint = nearest.map(|nearest| format!("; did you mean {PREFIX}{nearest}?"));
            self.problem(&name, format!("is unknown{}", hint.unwrap_or_default()));
        }
        self.problems
    }
}
