//! Replaces the path of a request, or its prefix. The plan and the control message are the text of the replacement.

use weft_catalog::config_entry::filters::is_path;

/// The new path of a route's requests.
#[derive(Debug)]
pub struct PathRewrite {
    /// `None`: the whole path is replaced.
    prefix_length: Option<usize>,
    replacement: String,
}

impl PathRewrite {
    /// `prefix`: that of the route's condition; empty: it has none. `None` if the replacement is empty or invalid.
    #[must_use]
    pub fn new(prefix: &str, replacement: &str) -> Option<Self> {
        is_path(replacement).then(|| Self {
            prefix_length: Some(prefix.len()).filter(|length| *length > 0),
            replacement: replacement.to_owned(),
        })
    }

    /// The new path and query; `None`: the target is shorter than the prefix.
    #[must_use]
    pub fn apply(&self, target: &str) -> Option<String> {
        let path = target.split('?').next().unwrap_or_default();
        let rest = target.get(self.prefix_length.unwrap_or(path.len())..)?;
        Some(format!("{}{rest}", self.replacement))
    }
}
