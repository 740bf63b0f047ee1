//! Policy for checks that run commands on this host (`enable_script_checks` and `enable_local_script_checks`).
//!
//! [`ScriptCheckPolicy::admit`] is called wherever a check enters the agent: on registration, on restore after a
//! restart (both in `weft_local`), and when a configuration file is read. The policy is not evaluated again when the
//! check runs. Watches that run commands also require one of the two settings, or the configuration is rejected.
//!
//! See Consul's "Health check configuration reference".

use super::CheckDefinition;

/// Where a registration came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistrationSource {
    /// The HTTP API. Saved under `data_dir`.
    Api,
    /// A configuration file. Such a registration is not persisted, and replaces a persisted registration with the same
    /// ID.
    File,
}

/// Error returned when the policy forbids a script check. No state was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScriptsRefused {
    /// Script checks are disabled on this agent.
    #[error(
        "Scripts are disabled on this agent; to enable, configure 'enable_script_checks' or 'enable_local_script_checks' to true"
    )]
    Disabled,
    /// The check was registered through the HTTP API, but this agent does not accept script checks from the API.
    #[error(
        "Scripts are disabled on this agent from remote calls; to enable, configure 'enable_script_checks' to true"
    )]
    DisabledRemotely,
}

impl ScriptsRefused {
    /// Returns the stable reason ID of this error.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Disabled => "check.scripts.disabled",
            Self::DisabledRemotely => "check.scripts.disabled_remote",
        }
    }
}

/// Controls which checks may run commands on this host or in its containers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ScriptCheckPolicy {
    /// No check may run commands.
    #[default]
    Disabled,
    /// Only checks from configuration files may run commands (`enable_local_script_checks`).
    ConfigFilesOnly,
    /// Checks registered through the HTTP API may also run commands (`enable_script_checks`). Every client that may
    /// register checks can then run commands.
    Enabled,
}

impl ScriptCheckPolicy {
    /// Returns [`ScriptsRefused`] if `check` runs commands and the policy does not allow script checks from `source`.
    pub fn admit(
        self,
        check: &CheckDefinition,
        source: RegistrationSource,
    ) -> Result<(), ScriptsRefused> {
        match (self, source) {
            _ if !check.kind.runs_commands() => Ok(()),
            (Self::Enabled, _) | (Self::ConfigFilesOnly, RegistrationSource::File) => Ok(()),
            (Self::Disabled, RegistrationSource::File) => Err(ScriptsRefused::Disabled),
            (Self::Disabled | Self::ConfigFilesOnly, RegistrationSource::Api) => {
                Err(ScriptsRefused::DisabledRemotely)
            }
        }
    }
}
