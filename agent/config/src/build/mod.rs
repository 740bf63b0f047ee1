//! Builds a validated [`RuntimeConfig`] from the merged settings.
//!
//! This module applies all defaults and checks for out-of-range values and conflicts. It does not read files, the
//! environment or the host's state. The caller passes these in.
//!
//! See Consul's "Agent configuration reference".

mod acl;
mod assemble;
mod audit;
mod auto;
mod docker;
mod identity;
mod mesh;
mod network;
mod platform_limits;
mod tuning;
mod values;
mod wan;
mod windows_paths;

use std::path::PathBuf;

use weft_base::platform::PlatformFeature;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::intention::DefaultPolicy;
use weft_identity::Secret;

use super::address_template::InterfaceAddress;
use super::merge::MergedConfig;
use super::problem::{AgentConfigProblem, ProblemCode};
use super::raw::RawConfig;
use super::runtime::{
    AclConfig, AclDefaultPolicy, BootstrapSetting, ProxyConfig, RuntimeConfig, UiConfig,
    UnixSocketsConfig,
};
use crate::definition::{
    CheckDefinition, RegistrationSource, ScriptCheckPolicy, ServiceDefinition, UnknownKeys,
};
use crate::watch::WatchDefinition;
use assemble::assemble;
use values::ConfigBuilder;

/// Facts about the machine that defaults and address templates depend on.
#[derive(Clone, Debug, Default)]
pub struct MachineFacts {
    /// Default of `node_name`.
    pub host_name: String,
    pub interfaces: Vec<InterfaceAddress>,
    /// Function that resolves `host:port` to an address. If `None`, host names cannot be resolved.
    pub resolve: Option<fn(&str) -> Option<std::net::SocketAddr>>,
    /// Features that this platform lacks. Settings that require them are rejected.
    pub unsupported_features: &'static [PlatformFeature],
    /// Default of `data_dir`. If `None`, the setting is required.
    pub default_data_dir: Option<PathBuf>,
    /// Default of `log_file`, for a service that has no standard output.
    pub default_log_file: Option<PathBuf>,
}

impl Default for super::runtime::DnsConfig {
    /// Returns the settings of an agent without a `dns_config` block.
    fn default() -> Self {
        let mut builder = ConfigBuilder {
            merged: &MergedConfig::default(),
            machine: &MachineFacts::default(),
            problems: Vec::new(),
            dev: false,
        };
        builder.dns(&super::raw::RawDns::default(), &[], &[])
    }
}

/// Builds the configuration, or returns every problem: errors first, then warnings.
pub(super) fn build(
    merged: &mut MergedConfig,
    machine: &MachineFacts,
    dev: bool,
) -> Result<RuntimeConfig, Vec<AgentConfigProblem>> {
    let node = super::hcl::tree::HclValue::Object(merged.root.clone());
    let span =
        super::hcl::tree::SourceSpan::whole(&super::hcl::tree::SourceText::flag("merged", ""));
    let given = super::hcl::tree::HclNode { span, value: node }.to_json();
    let raw: RawConfig = match serde_json::from_value(given.clone()) {
        Ok(raw) => raw,
        Err(error) => {
            let mut problems = std::mem::take(&mut merged.problems);
            problems.push(AgentConfigProblem::new(
                ProblemCode::WrongType,
                error.to_string(),
            ));
            return Err(problems);
        }
    };
    let problems = std::mem::take(&mut merged.problems);
    let mut values = ConfigBuilder {
        merged,
        machine,
        problems,
        dev,
    };
    let in_process = raw.proxy.as_ref().and_then(|proxy| proxy.in_process);
    let mut config = assemble(&mut values, raw);
    values.apply_platform_limits(&mut config, in_process);
    values.check_windows_paths("", &given);
    config.written_settings = super::runtime::WrittenSettings(given);
    let (warnings, errors): (Vec<_>, Vec<_>) = values
        .problems
        .into_iter()
        .partition(|p| p.code.is_warning());
    if errors.is_empty() {
        config.warnings = warnings;
        return Ok(config);
    }
    Err(errors.into_iter().chain(warnings).collect())
}

fn proxy(raw: super::raw::RawProxy) -> ProxyConfig {
    ProxyConfig {
        in_process: raw.in_process.unwrap_or(false),
        user: raw.user.filter(|user| !user.is_empty()),
        socket: raw
            .socket
            .filter(|path| !path.is_empty())
            .map(PathBuf::from),
    }
}

fn kubernetes(raw: super::raw::RawKubernetes) -> Option<super::runtime::KubernetesNodeConfig> {
    let cluster = raw.cluster.filter(|name| !name.is_empty())?;
    Some(super::runtime::KubernetesNodeConfig {
        cluster,
        token: Secret::new(raw.token.unwrap_or_default()),
    })
}

/// Rejects a script check that this agent is not allowed to run. Without this validation, the agent would only reject
/// the check late in startup.
fn check_script_permission(
    scripts: ScriptCheckPolicy,
    check: &CheckDefinition,
) -> Result<(), String> {
    scripts
        .admit(check, RegistrationSource::File)
        .map_err(|error| format!("check {:?}: {error}", check.name))
}

/// Returns the default for `default_intention_policy`, which follows the default ACL policy.
fn implied_intention_policy(acl: &AclConfig) -> DefaultPolicy {
    if acl.enabled && acl.default_policy == AclDefaultPolicy::Deny {
        DefaultPolicy::Deny
    } else {
        DefaultPolicy::Allow
    }
}

impl ConfigBuilder<'_> {
    fn check_query_times(&mut self, config: &RuntimeConfig) {
        if config.default_query_time > config.max_query_time {
            let message = format!(
                "default_query_time {} is greater than max_query_time {}",
                weft_proto::duration::format(config.default_query_time),
                weft_proto::duration::format(config.max_query_time)
            );
            self.problem(ProblemCode::Conflict, "default_query_time", message, None);
        }
    }

    fn bootstrap(&mut self, alone: bool, expect: Option<i64>, server: bool) -> BootstrapSetting {
        if self.dev && !server {
            self.problem(
                ProblemCode::Conflict,
                "server",
                "-dev is always a server; server = false contradicts it",
                None,
            );
        }
        let expect = self.count("bootstrap_expect", expect, 0, 0..=99);
        // As in Consul, `bootstrap_expect = 1` means the same as `bootstrap = true`, so the two may be combined.
        if expect > 1 && alone {
            let message = if self.dev {
                "bootstrap_expect > 1 is not allowed with -dev, which forms a single-server cluster immediately"
            } else {
                "bootstrap_expect > 1 and bootstrap = true are mutually exclusive"
            };
            self.problem(ProblemCode::Conflict, "bootstrap_expect", message, None);
        }
        if (expect > 0 || alone) && !server {
            let key = if expect > 0 {
                "bootstrap_expect"
            } else {
                "bootstrap"
            };
            self.problem(
                ProblemCode::Conflict,
                key,
                format!("{key} requires server = true"),
                Some("add server = true"),
            );
        }
        match u32::try_from(expect) {
            Ok(0) | Err(_) => {
                if alone {
                    BootstrapSetting::SingleServer
                } else {
                    BootstrapSetting::Join
                }
            }
            Ok(1) => BootstrapSetting::SingleServer,
            Ok(expect) => {
                if expect.is_multiple_of(2) {
                    let message = format!(
                        "{expect} servers tolerate no more failures than {} would",
                        expect - 1
                    );
                    self.problem(
                        ProblemCode::Advice,
                        "bootstrap_expect",
                        message,
                        Some("use 3 or 5"),
                    );
                }
                BootstrapSetting::Expect(expect)
            }
        }
    }

    fn can_be_read_replica(&mut self, server: bool, bootstrap: BootstrapSetting) -> bool {
        let why = match (server, bootstrap) {
            (false, _) => "without server = true",
            (true, BootstrapSetting::SingleServer) => "on a server that forms a cluster alone",
            (true, _) => return true,
        };
        let message = format!("read_replica has no effect {why}");
        self.problem(ProblemCode::Advice, "read_replica", message, None);
        false
    }

    fn data_dir(&mut self, path: Option<String>) -> Option<PathBuf> {
        let default = self.machine.default_data_dir.as_ref().filter(|_| !self.dev);
        let path = path.filter(|path| !path.is_empty()).map(PathBuf::from);
        let path = path.or_else(|| default.cloned());
        if path.is_none() && !self.dev {
            self.problem(
                ProblemCode::Conflict,
                "data_dir",
                "data_dir is not set",
                Some("add -data-dir=/var/lib/weft, or use -dev"),
            );
        }
        path.map(crate::consul_data::effective_data_dir)
    }

    fn services(
        &mut self,
        lists: &[(&str, Option<Vec<serde_json::Value>>)],
        scripts: ScriptCheckPolicy,
    ) -> Vec<ServiceDefinition> {
        self.definitions(lists, |value| {
            // Reject unknown keys in nested blocks here, because the schema validates only the outer keys.
            let definition =
                ServiceDefinition::parse(value, UnknownKeys::Refuse).map_err(|e| e.to_string())?;
            for check in definition.all_checks() {
                check_script_permission(scripts, check)?;
            }
            Ok(definition)
        })
    }

    fn node_checks(
        &mut self,
        lists: &[(&str, Option<Vec<serde_json::Value>>)],
        scripts: ScriptCheckPolicy,
    ) -> Vec<CheckDefinition> {
        self.definitions(lists, |value| {
            let check =
                CheckDefinition::parse(value, UnknownKeys::Ignore).map_err(|e| e.to_string())?;
            check_script_permission(scripts, &check)?;
            Ok(check)
        })
    }

    fn first_entries(&mut self, list: Option<Vec<serde_json::Value>>) -> Vec<Secret<String>> {
        self.definitions(&[("config_entries.bootstrap", list)], |value| {
            ParsedConfigEntry::parse(value).map_err(|error| error.to_string())?;
            Ok(Secret::new(value.to_string()))
        })
    }

    fn watches(
        &mut self,
        list: Option<Vec<serde_json::Value>>,
        scripts: ScriptCheckPolicy,
    ) -> Vec<WatchDefinition> {
        let watches = self.definitions(&[("watches", list)], |value| {
            WatchDefinition::parse(value).map_err(|e| e.to_string())
        });
        let runs_commands = watches.iter().any(WatchDefinition::runs_commands);
        if runs_commands && scripts == ScriptCheckPolicy::Disabled {
            self.problem(
                ProblemCode::Conflict,
                "watches",
                "a watch runs a command, and commands are disabled on this agent",
                Some("set enable_local_script_checks = true, or use handler_type = \"http\""),
            );
        }
        watches
    }

    /// Parses each item of `lists`. Parse errors are recorded with the item's source position.
    fn definitions<R, T>(
        &mut self,
        lists: &[(&str, Option<Vec<R>>)],
        parse: impl Fn(&R) -> Result<T, String>,
    ) -> Vec<T> {
        let mut out = Vec::new();
        for (key, list) in lists {
            for (nth, value) in list.iter().flatten().enumerate() {
                match parse(value) {
                    Ok(definition) => out.push(definition),
                    Err(error) => {
                        let mut problem = AgentConfigProblem::new(
                            ProblemCode::BadValue,
                            format!("{key}: {error}"),
                        );
                        problem.span = self.merged.item_span(key, nth).cloned();
                        self.problems.push(problem);
                    }
                }
            }
        }
        out
    }

    fn ui(&mut self, old: Option<bool>, raw: super::raw::RawUi) -> UiConfig {
        let path = raw.content_path.unwrap_or_else(|| "/ui/".into());
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '-' | '_');
        if !path.chars().all(allowed) {
            let message = format!(
                "ui_config.content_path {path:?} may only have letters, digits, \"-\", \"_\" and \"/\""
            );
            self.problem(
                ProblemCode::BadValue,
                "ui_config.content_path",
                message,
                None,
            );
        }
        let inner = path.trim_matches('/');
        let content_path = if inner.is_empty() {
            "/".to_owned()
        } else {
            format!("/{inner}/")
        };
        if content_path.starts_with("/v1/") {
            let message = "ui_config.content_path must not begin with /v1, where the API is";
            let key = "ui_config.content_path";
            self.problem(ProblemCode::BadValue, key, message, None);
        }
        let templates = raw.dashboard_url_templates.unwrap_or_default();
        for (page, template) in &templates {
            let is_link = ["https://", "http://"]
                .iter()
                .any(|start| template.starts_with(start));
            if !is_link {
                let message = format!(
                    "ui_config.dashboard_url_templates: {page} {template:?} must begin with https:// or http://"
                );
                let key = "ui_config.dashboard_url_templates";
                self.problem(ProblemCode::BadValue, key, message, None);
            }
        }
        UiConfig {
            enabled: raw.enabled.or(old).unwrap_or(self.dev),
            dir: Self::path(raw.dir),
            content_path,
            dashboard_url_templates: templates,
        }
    }

    fn unix_sockets(&mut self, raw: super::raw::RawUnixSockets) -> UnixSocketsConfig {
        UnixSocketsConfig {
            user: raw.user,
            group: raw.group,
            mode: self.file_mode("unix_sockets.mode", raw.mode),
        }
    }
}
