//! Rewrites the path or path prefix of a request. The plan and the control message contain only the replacement string.

use weft_catalog::config_entry::filters::is_path;

/// Path rewrite rule of a route.
#[derive(Debug)]
pub struct PathRewrite {
    /// Length of the prefix to replace. If `None`, the whole path is replaced.
    prefix_length: Option<usize>,
    replacement: String,
}

impl PathRewrite {
    /// Creates a rewrite rule. `prefix` is the route's path prefix, or empty if the route does not match by prefix.
    /// Returns `None` if `replacement` is empty or invalid.
    #[must_use]
    pub fn new(prefix: &str, replacement: &str) -> Option<Self> {
        is_path(replacement).then(|| Self {
            prefix_length: Some(prefix.len()).filter(|length| *length > 0),
            replacement: replacement.to_owned(),
        })
    }

    /// Returns the rewritten path and query, or `None` if `target` is shorter than the prefix.
    #[must_use]
    pub fn apply(&self, target: &str) -> Option<String> {
        let path = target.split('?').next().unwrap_or_default();
        let rest = target.get(self.prefix_length.unwrap_or(path.len())..)?;
        Some(format!("{}{rest}", self.replacement))
    }
}
