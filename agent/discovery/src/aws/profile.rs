//! Reads profiles from `~/.aws/config` and `~/.aws/credentials`.
//!
//! See "Shared config and credentials files" in the AWS docs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::context::DiscoveryContext;
use crate::error::{DiscoveryError, read_file};

/// Reads a profile's settings from the config and credentials files. The credentials file takes precedence.
pub(super) fn read(
    context: &DiscoveryContext,
    name: &str,
) -> Result<BTreeMap<String, String>, DiscoveryError> {
    let mut settings = BTreeMap::new();
    for (variable, usual) in [
        ("AWS_CONFIG_FILE", ".aws/config"),
        ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"),
    ] {
        let named = context.variable(&[variable]).map(PathBuf::from);
        if let Some(path) = named.or_else(|| context.in_home(usual).filter(|path| path.exists())) {
            settings.extend(section(&read_file(&path)?, name));
        }
    }
    Ok(settings)
}

fn section(text: &str, name: &str) -> Vec<(String, String)> {
    let headers = [format!("[{name}]"), format!("[profile {name}]")];
    let lines = text
        .lines()
        .map(str::trim)
        .skip_while(|line| !headers.iter().any(|header| header == line));
    let pairs = lines
        .skip(1)
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split_once('='));
    pairs
        .map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn section_ends_at_next_header() {
        let text = "[default]\nregion = a\n\n[profile join]\r\nrole_arn=b=c\r\n[other]\nregion = d";
        assert_eq!(
            super::section(text, "join"),
            [("role_arn".to_owned(), "b=c".to_owned())]
        );
        assert!(super::section(text, "none").is_empty());
    }
}
