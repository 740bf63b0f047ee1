//! Reads typed fields from a settings block, ignoring case and underscores in keys.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::Value;

/// The unconsumed fields of a settings block. Maps each normalized name to the original name and the value.
pub(crate) struct SettingFields(BTreeMap<String, (String, Value)>);

impl SettingFields {
    /// Collects the fields of a block, given either as an object or, as in HCL, as a list of objects.
    pub(crate) fn of(value: &Value) -> Option<Self> {
        let blocks = match value {
            Value::Array(blocks) => blocks.as_slice(),
            one => std::slice::from_ref(one),
        };
        let mut fields = BTreeMap::new();
        for block in blocks {
            for (name, value) in block.as_object()? {
                if !value.is_null() && value != "" {
                    fields.insert(folded(name), (name.clone(), value.clone()));
                }
            }
        }
        Some(Self(fields))
    }

    pub(crate) fn parse(json: &str) -> Result<Self, String> {
        let value = serde_json::from_str(json).unwrap_or_default();
        Self::of(&value).ok_or_else(|| "the settings must be a block".to_owned())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(&folded(name))
    }

    fn take(&mut self, name: &str) -> Option<Value> {
        self.0.remove(&folded(name)).map(|(_, value)| value)
    }

    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, String> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(format!("{name} must be a string")),
        }
    }

    pub(crate) fn required(&mut self, name: &str) -> Result<String, String> {
        self.text(name)?.ok_or_else(|| format!("{name} is missing"))
    }

    pub(crate) fn path(&mut self, name: &str) -> Result<Option<PathBuf>, String> {
        Ok(self.text(name)?.map(PathBuf::from))
    }

    /// Reads and validates a Vault API path, trimming leading and trailing slashes. The setting is required if
    /// `default` is `None`.
    pub(crate) fn api_path(&mut self, name: &str, default: Option<&str>) -> Result<String, String> {
        let text = self.text(name)?.or_else(|| default.map(str::to_owned));
        let text = text.ok_or_else(|| format!("{name} is missing"))?;
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.@:+=~".contains(c);
        let is_segment =
            |part: &str| !matches!(part, "" | "." | "..") && part.chars().all(is_plain);
        let path = text.trim_matches('/');
        if path.split('/').all(is_segment) {
            Ok(path.to_owned())
        } else {
            Err(format!("{name} {text:?} is not a valid path in Vault"))
        }
    }

    pub(crate) fn flag(&mut self, name: &str) -> Result<bool, String> {
        match self.take(name) {
            None => Ok(false),
            Some(Value::Bool(flag)) => Ok(flag),
            Some(Value::String(text)) if text == "true" || text == "false" => Ok(text == "true"),
            Some(_) => Err(format!("{name} must be true or false")),
        }
    }

    pub(crate) fn block(&mut self, name: &str) -> Result<Option<Self>, String> {
        let block = self.take(name).map(|value| Self::of(&value));
        let block = block.map(|block| block.ok_or_else(|| format!("{name} must be a block")));
        block.transpose()
    }

    /// Removes the given keys, so that they are accepted but ignored.
    pub(crate) fn ignore(&mut self, names: &[&str]) {
        for name in names {
            self.take(name);
        }
    }

    /// Returns an error if any key has not been consumed.
    pub(crate) fn finish(self) -> Result<(), String> {
        match self.0.into_values().next() {
            Some((name, _)) => Err(format!("unknown key {name:?}")),
            None => Ok(()),
        }
    }
}

/// Normalizes a key by lowercasing it and removing underscores, so that `RootPKIPath` matches `root_pki_path`.
#[must_use]
pub fn folded(name: &str) -> String {
    name.replace('_', "").to_ascii_lowercase()
}
