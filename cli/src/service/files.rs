//! Decides which configuration files `weft service install` writes. This module performs no I/O.

use std::path::{Path, PathBuf};

use weft_base::hcl_string;
use weft_config::RuntimeConfig;

use crate::failure::{CliExit, CliFailure};

pub(super) const TOKEN_FILE: &str = "join-token";
pub(super) const SEALING_KEY_FILE: &str = "sealing.key";

/// A private file in the configuration directory.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ServiceFile {
    pub(super) path: PathBuf,
    pub(super) content: String,
}

/// Returns the files that make the agent join with `token`. `new_sealing_key` is the key to create, or `None` if the
/// agent has run before or a key exists.
pub(super) fn for_join_token(
    directory: &Path,
    config: &RuntimeConfig,
    token: &str,
    new_sealing_key: Option<String>,
) -> Result<Vec<ServiceFile>, CliFailure> {
    let token_path = directory.join(TOKEN_FILE);
    let configured = config.enrolment.token_file.as_ref();
    if config.enrolment.token.is_some() || configured.is_some_and(|path| *path != token_path) {
        let message = format!(
            "the configuration in {} would override the new join token",
            directory.display()
        );
        return Err(CliFailure::new(CliExit::Config, message)
            .hint("remove join_token and join_token_file, or omit -join-token-file"));
    }
    let mut files = Vec::new();
    let mut add = |name: &str, content| {
        let path = directory.join(name);
        files.push(ServiceFile { path, content });
    };
    let setting = |key: &str, name: &str| {
        let path = directory.join(name);
        format!("{key} = {}\n", hcl_string(&path.to_string_lossy()))
    };
    add(TOKEN_FILE, format!("{token}\n"));
    if configured.is_none() {
        add("join.hcl", setting("join_token_file", TOKEN_FILE));
    }
    let has_sealing = config.sealing_key_file.is_some() || config.sealing_key_vault.is_some();
    if let Some(key) = new_sealing_key.filter(|_| !has_sealing) {
        add(SEALING_KEY_FILE, format!("{key}\n"));
        add("sealing.hcl", setting("sealing_key_file", SEALING_KEY_FILE));
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use weft_config::{ConfigSources, MachineFacts};

    use super::*;

    fn names(settings: &str, key: Option<&str>) -> Result<Vec<String>, String> {
        let sources = ConfigSources {
            hcl: vec![format!(
                r#"data_dir = "d" node_name = "n" bind_addr = "127.0.0.1" {settings}"#
            )],
            ..ConfigSources::default()
        };
        let config = weft_config::load(&sources, &MachineFacts::default()).unwrap();
        let files = for_join_token(Path::new("c"), &config, "t", key.map(str::to_owned));
        let name = |file: ServiceFile| file.path.file_name().unwrap().display().to_string();
        Ok(Vec::from_iter(
            files
                .map_err(|error| error.to_string())?
                .into_iter()
                .map(name),
        ))
    }

    #[test]
    fn new_machine_gets_token_and_sealing_key() {
        assert_eq!(
            names("", Some("k")).unwrap(),
            ["join-token", "join.hcl", "sealing.key", "sealing.hcl"]
        );
    }

    #[test]
    fn configured_machine_gets_only_new_token() {
        let settings = r#"join_token_file = "c/join-token" sealing_key_file = "k""#;
        assert_eq!(names(settings, Some("k")).unwrap(), ["join-token"]);
    }

    #[test]
    fn token_file_elsewhere_is_refused() {
        let error = names(r#"join_token_file = "other""#, None).unwrap_err();
        assert!(error.contains("would override"), "{error}");
    }
}
