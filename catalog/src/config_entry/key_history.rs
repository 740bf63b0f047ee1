//! The `kv-history` config entry, which makes the servers keep earlier versions of the keys under a prefix.
//!
//! If several entries match a key, the entry with the longest prefix decides alone. This kind does not exist in Consul.

use std::collections::BTreeMap;

use super::ConfigEntryError;
use super::form::form;
use super::quantity::GoDuration;

/// Maximum number of `kv-history` entries. Every write of a key is compared with all of them.
pub const KEY_HISTORY_ENTRIES_MAX: usize = 256;
/// Maximum value of `MaxVersions`.
pub const KEY_VERSIONS_MAX: u32 = 1_000;
const KEY_VERSIONS_DEFAULT: u32 = 10;
const MAX_AGE_NANOS_MIN: i64 = 1_000_000_000;

form! {
    /// The config entry `kv-history`.
    KeyHistoryPolicy {
        /// Optional only so that a missing field is rejected, instead of selecting all keys.
        prefix: Option<String> = "Prefix",
        /// Number of versions to keep for each key, including the current version.
        max_versions: u32 = "MaxVersions",
        /// Time for which a version is kept after it was replaced. Zero means no limit.
        max_age: GoDuration = "MaxAge",
        /// Excludes the prefix from an entry with a shorter prefix.
        disabled: bool = "Disabled",
        meta: BTreeMap<String, String> = "Meta",
    }
}

impl KeyHistoryPolicy {
    /// Returns the prefix of the keys that this entry applies to.
    #[must_use]
    pub fn key_prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    pub(crate) const fn normalise(&mut self) {
        if self.max_versions == 0 && !self.disabled {
            self.max_versions = KEY_VERSIONS_DEFAULT;
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        let refuse = |why: String| Err(ConfigEntryError::invalid(why));
        let Some(prefix) = &self.prefix else {
            return refuse("Prefix is required: set it to \"\" to select all keys".to_owned());
        };
        if prefix.starts_with('/') {
            return refuse(format!(
                "Prefix: {prefix:?} matches no key: remove the leading slash"
            ));
        }
        if prefix.contains('*') {
            return refuse(format!(
                "Prefix: {prefix:?} is compared literally: remove the *"
            ));
        }
        if self.disabled && (self.max_versions != 0 || self.max_age.nanos != 0) {
            return refuse(
                "MaxVersions and MaxAge have no effect with Disabled: remove them".to_owned(),
            );
        }
        if self.max_versions > KEY_VERSIONS_MAX {
            return refuse(format!(
                "MaxVersions: {} exceeds the limit of {KEY_VERSIONS_MAX}",
                self.max_versions
            ));
        }
        if self.max_age.nanos != 0 && self.max_age.nanos < MAX_AGE_NANOS_MIN {
            return refuse(
                "MaxAge must be at least 1s: write a duration such as \"720h\"".to_owned(),
            );
        }
        Ok(())
    }
}
