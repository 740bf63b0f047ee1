//! The flags of `weft service install` that are remembered, so that repeating the command keeps them.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use weft_base::durable_file;
use weft_base::platform::ServiceDirectories;
use weft_config::{ConfigSources, RuntimeConfig};

use crate::agent_config::load_agent_config;
use crate::failure::{CliExit, CliFailure};

const DEFAULT_ACCOUNT: &str = r"NT SERVICE\weft";

/// All paths are absolute, because the service's working directory is System32.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct InstallSettings {
    pub(super) config_files: Vec<PathBuf>,
    pub(super) config_dirs: Vec<PathBuf>,
    pub(super) account: Option<String>,
}

impl InstallSettings {
    pub(super) fn read(directories: &ServiceDirectories) -> io::Result<Self> {
        match std::fs::read(file(directories)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        }
    }

    pub(super) fn write(&self, directories: &ServiceDirectories) -> io::Result<()> {
        durable_file::write(&file(directories), &serde_json::to_vec_pretty(self)?)
    }

    pub(super) fn remove(directories: &ServiceDirectories) -> io::Result<()> {
        match durable_file::remove(&file(directories)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Fills in what was not given from `earlier`. Any given path replaces all earlier paths.
    pub(super) fn or(mut self, earlier: Self) -> Self {
        if self.config_files.is_empty() && self.config_dirs.is_empty() {
            self.config_files = earlier.config_files;
            self.config_dirs = earlier.config_dirs;
        }
        self.account = self.account.or(earlier.account);
        self
    }

    pub(super) fn account(&self) -> &str {
        self.account.as_deref().unwrap_or(DEFAULT_ACCOUNT)
    }

    /// Returns each configuration flag with its path. The service's own directory is last, so that its files override an
    /// existing configuration of Consul.
    fn sources<'a>(&'a self, own: &'a Path) -> impl Iterator<Item = (&'static str, &'a Path)> {
        let files = self.config_files.iter().map(PathBuf::as_path);
        let others = self.config_dirs.iter().map(PathBuf::as_path);
        let directories = others.filter(move |path| *path != own).chain([own]);
        files
            .map(|path| ("-config-file", path))
            .chain(directories.map(|path| ("-config-dir", path)))
    }

    pub(super) fn agent_arguments(&self, directories: &ServiceDirectories) -> Vec<OsString> {
        let sources = self.sources(&directories.config);
        let flags = sources.flat_map(|(flag, path)| [flag.into(), path.into()]);
        ["agent".into()].into_iter().chain(flags).collect()
    }

    /// Loads the configuration as the service would.
    pub(super) fn load_config(
        &self,
        directories: &ServiceDirectories,
    ) -> Result<RuntimeConfig, CliFailure> {
        let own = directories.config.as_path();
        let paths = self.sources(own).map(|(_, path)| path.to_owned());
        let sources = ConfigSources {
            paths: paths.filter(|path| path != own || path.exists()).collect(),
            ..ConfigSources::default()
        };
        load_agent_config(&sources).map_err(|problems| {
            CliFailure::new(CliExit::Config, problems.to_string()).hint(format!(
                "correct or add the settings in a file in {}, and repeat the command",
                own.display()
            ))
        })
    }
}

fn file(directories: &ServiceDirectories) -> PathBuf {
    directories.root.join("service.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(directory: Option<&str>, account: Option<&str>) -> InstallSettings {
        InstallSettings {
            config_files: Vec::new(),
            config_dirs: Vec::from_iter(directory.map(PathBuf::from)),
            account: account.map(str::to_owned),
        }
    }

    #[test]
    fn earlier_flags_are_kept_unless_they_are_given_again() {
        let earlier = || settings(Some("consul"), Some("LocalSystem"));
        assert_eq!(settings(None, None).or(earlier()), earlier());
        assert_eq!(
            settings(Some("other"), None).or(earlier()),
            settings(Some("other"), Some("LocalSystem"))
        );
    }

    #[test]
    fn own_directory_is_listed_once_and_last() {
        let directories = ServiceDirectories::below("root".into());
        let mut settings = settings(Some("consul"), None);
        settings.config_dirs.insert(0, directories.config.clone());
        let own = directories.config.to_str().unwrap();
        assert_eq!(
            settings.agent_arguments(&directories),
            ["agent", "-config-dir", "consul", "-config-dir", own]
        );
    }
}
