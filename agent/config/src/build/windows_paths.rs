//! Detects Windows paths whose backslashes were read as escapes, as in `"C:\temp\new.log"`.

use serde_json::Value;

use super::values::ConfigBuilder;
use crate::problem::ProblemCode;

impl ConfigBuilder<'_> {
    /// Checks the settings below `key` that name a file or a directory.
    pub(super) fn check_windows_paths(&mut self, key: &str, value: &Value) {
        match value {
            Value::Object(settings) => {
                for (name, value) in settings {
                    let path = format!("{key}.{name}");
                    self.check_windows_paths(path.trim_start_matches('.'), value);
                }
            }
            Value::String(path) if is_path_setting(key) && is_damaged(path) => {
                let message = format!(
                    "{key} {path:?} contains a control character, because a backslash starts an \
                     escape"
                );
                let hint = r"write each backslash as \\, or use slashes";
                self.problem(ProblemCode::BadValue, key, message, Some(hint));
            }
            _ => {}
        }
    }
}

fn is_path_setting(key: &str) -> bool {
    ["_file", "_dir", "_path"]
        .iter()
        .any(|suffix| key.ends_with(suffix))
}

fn is_damaged(path: &str) -> bool {
    let has_drive = matches!(path.as_bytes(), [letter, b':', ..] if letter.is_ascii_alphabetic());
    has_drive && path.contains(char::is_control)
}
