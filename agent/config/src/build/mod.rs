//! Builds a validated [`RuntimeConfig`] from the merged settings: defaults, ranges, conflicts.
//!
//! Owns: every default, and every rule about values.
//! Never: reads files, the environment or the machine's state; the caller passes them in.
//! Source: Consul docs, "Agent configuration reference".

mod acl;
mod audit;
mod auto;
mod identity;
mod mesh;
mod network;
mod tuning;
mod values;
mod wan;

use std::path::PathBuf;

use weft_catalog::intention::DefaultPolicy;

use super::address_template::InterfaceAddress;
use super::merge::MergedConfig;
use super::problem::{AgentConfigProblem, ProblemCode};
use super::raw::RawConfig;
use super::runtime::{
    AclConfig, AclDefaultPolicy, BootstrapSetting, LeaveConfig, ProxyConfig, RuntimeConfig,
    UiConfig, UnixSocketsConfig,
};
use crate::definition::{
    CheckDefinition, RegistrationSource, ScriptCheckPolicy, ServiceDefinition, UnknownKeys,
};
use crate::watch::WatchDefinition;
use values::ConfigBuilder;

/// Facts about the machine that defaults and address templates depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineFacts {
    /// Default of `node_name`.
    pub host_name: String,
    pub interfaces: Vec<InterfaceAddress>,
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
    let mut config = assemble(&mut values, raw);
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
    }
}

/// Refuses a check whose command this agent may not run. The agent would refuse it too, but only late in its start.
fn check_script_permission(
    scripts: ScriptCheckPolicy,
    check: &CheckDefinition,
) -> Result<(), String> {
    scripts
        .admit(check, RegistrationSource::File)
        .map_err(|error| format!("check {:?}: {error}", check.name))
}

/// The default of `default_intention_policy`.
fn implied_intention_policy(acl: &AclConfig) -> DefaultPolicy {
    if acl.enabled && acl.default_policy == AclDefaultPolicy::Deny {
        DefaultPolicy::Deny
    } else {
        DefaultPolicy::Allow
    }
}

fn assemble(values: &mut ConfigBuilder<'_>, raw: RawConfig) -> RuntimeConfig {
    let server = raw.server.unwrap_or(false);
    let tls = values.tls(raw.tls.unwrap_or_default());
    let gossip = values.gossip(
        raw.gossip_lan.unwrap_or_default(),
        raw.encrypt.as_deref(),
        [raw.encrypt_verify_incoming, raw.encrypt_verify_outgoing],
        raw.reconnect_timeout.as_deref(),
        [
            !raw.disable_coordinates.unwrap_or(false),
            !raw.disable_keyring_file.unwrap_or(false),
        ],
    );
    let gossip_wan = values.gossip_wan(
        raw.gossip_wan.unwrap_or_default(),
        &gossip,
        raw.reconnect_timeout_wan.as_deref(),
    );
    let allow_unencrypted = raw.allow_unencrypted.unwrap_or(false);
    let is_encrypted = gossip.key.is_some() && tls.internal_rpc.has_certificate();
    let address_settings = network::AddressSettings {
        server,
        bind_all_interfaces: is_encrypted || allow_unencrypted,
        bind_addr: raw.bind_addr.as_deref(),
        serf_lan: raw.serf_lan.as_deref(),
        serf_wan: raw.serf_wan.as_deref(),
        client_addr: raw.client_addr.as_deref(),
        advertise: [
            &raw.advertise_addr,
            &raw.advertise_addr_ipv4,
            &raw.advertise_addr_ipv6,
        ]
        .map(Option::as_deref),
        advertise_wan: [
            &raw.advertise_addr_wan,
            &raw.advertise_addr_wan_ipv4,
            &raw.advertise_addr_wan_ipv6,
        ]
        .map(Option::as_deref),
        addresses: raw.addresses.unwrap_or_default(),
        ports: raw.ports.unwrap_or_default(),
    };
    let mut network = values.network(address_settings);
    values.disable_tls_without_certificate(&mut network, &tls);
    let own_dns = network.dns.clone();
    let own_gossip = [network.advertise_serf_lan(), network.serf_lan];
    let own_gossip_wan = [network.advertise_serf_wan(), network.serf_wan];
    let datacenter = values
        .datacenter("datacenter", raw.datacenter.as_deref())
        .unwrap_or_else(|| "dc1".into());
    let primary = values.datacenter("primary_datacenter", raw.primary_datacenter.as_deref());
    let acl = values.acl(raw.acl.unwrap_or_default(), &datacenter);
    let (domain, alt_domain) = values.domains(raw.domain.as_deref(), raw.alt_domain.as_deref());
    let recursors = raw.recursors.unwrap_or_default();
    let mut retry_join = raw.retry_join.unwrap_or_default();
    let mut join_token = (raw.join_token, raw.join_token_file);
    let join_tokens = raw.join_tokens.unwrap_or_default();
    values.auto_config(
        raw.auto_config.unwrap_or_default(),
        server,
        &mut join_token,
        &mut retry_join,
    );
    values.auto_encrypt(
        raw.auto_encrypt.unwrap_or_default(),
        server,
        join_tokens.cert_file.is_some(),
        tls.internal_rpc.has_certificate() || join_token.0.is_some() || join_token.1.is_some(),
    );
    let join_lists = (raw.start_join.unwrap_or_default(), retry_join);
    let snapshots = (
        raw.raft_snapshot_threshold,
        raw.raft_snapshot_interval.as_deref(),
        raw.raft_trailing_logs,
    );
    let performance = raw.performance.unwrap_or_default();
    let telemetry = raw.telemetry.unwrap_or_default();
    let drain_time = values.duration(
        "performance.leave_drain_time",
        performance.leave_drain_time.as_deref(),
        "5s",
    );
    let default_query_time = values.duration(
        "default_query_time",
        raw.default_query_time.as_deref(),
        "5m",
    );
    let max_query_time = values.duration("max_query_time", raw.max_query_time.as_deref(), "10m");
    // As in Consul, `enable_script_checks` includes `enable_local_script_checks`.
    let scripts = match (raw.enable_script_checks, raw.enable_local_script_checks) {
        (Some(true), _) => ScriptCheckPolicy::Enabled,
        (_, Some(true)) => ScriptCheckPolicy::ConfigFilesOnly,
        _ => ScriptCheckPolicy::Disabled,
    };
    let bootstrap = values.bootstrap(raw.bootstrap.unwrap_or(false), raw.bootstrap_expect, server);
    let read_replica = raw.read_replica == Some(true) || raw.non_voting_server == Some(true);
    let read_replica = read_replica && values.can_be_read_replica(server, bootstrap);
    let config = RuntimeConfig {
        dev: values.dev,
        server,
        // A read replica joins a cluster, also if it has the `bootstrap_expect` of the other servers.
        bootstrap: if read_replica {
            BootstrapSetting::Join
        } else {
            bootstrap
        },
        read_replica,
        primary_datacenter: primary.unwrap_or_else(|| datacenter.clone()),
        datacenter,
        domain,
        alt_domain,
        node: values.node(
            raw.node_name,
            raw.node_id,
            raw.node_meta.unwrap_or_default(),
            raw.locality.unwrap_or_default(),
        ),
        data_dir: values.data_dir(raw.data_dir),
        network,
        join: values.join(
            own_gossip,
            join_lists,
            raw.retry_interval.as_deref(),
            raw.retry_max,
            raw.rejoin_after_leave,
        ),
        join_wan: values.join_wan(
            own_gossip_wan,
            [raw.start_join_wan, raw.retry_join_wan],
            raw.retry_interval_wan.as_deref(),
            raw.retry_max_wan,
            raw.rejoin_after_leave,
        ),
        enrolment: values.enrolment(join_token, join_tokens),
        gossip,
        gossip_wan,
        tls,
        audit: values.audit(raw.audit.unwrap_or_default()),
        sealing_key_file: ConfigBuilder::path(raw.sealing_key_file),
        recovery_key_file: ConfigBuilder::path(raw.recovery_key_file),
        raft: values.raft(
            &performance,
            &raw.raft_logstore.unwrap_or_default(),
            snapshots,
        ),
        autopilot: values.autopilot(&raw.autopilot.unwrap_or_default()),
        dns: values.dns(&raw.dns_config.unwrap_or_default(), &recursors, &own_dns),
        http: values.http(raw.http_config.unwrap_or_default()),
        limits: values.limits(&raw.limits.unwrap_or_default()),
        views: values.views(&raw.views.unwrap_or_default()),
        proxy: proxy(raw.proxy.unwrap_or_default()),
        log: values.log(
            (raw.log_level.as_deref(), raw.log_json, raw.log_file),
            (
                raw.log_rotate_bytes,
                raw.log_rotate_duration.as_deref(),
                raw.log_rotate_max_files,
            ),
        ),
        checks: values.checks(
            raw.check_update_interval.as_deref(),
            raw.discard_check_output,
            raw.check_output_max_size,
            scripts,
            [
                raw.enable_link_local_checks,
                raw.enable_agent_tls_for_checks,
            ],
        ),
        services: values.services(
            &[("service", raw.service), ("services", raw.services)],
            scripts,
        ),
        node_checks: values.node_checks(&[("check", raw.check), ("checks", raw.checks)], scripts),
        watches: values.watches(raw.watches, scripts),
        leave: LeaveConfig {
            on_terminate: raw.leave_on_terminate.unwrap_or(!server),
            skip_on_interrupt: raw.skip_leave_on_interrupt.unwrap_or(server),
            drain_time,
        },
        default_intention_policy: values.choice(
            "default_intention_policy",
            raw.default_intention_policy.as_deref(),
            &[
                ("allow", DefaultPolicy::Allow),
                ("deny", DefaultPolicy::Deny),
            ],
            implied_intention_policy(&acl),
        ),
        acl,
        builtin_proxy: raw
            .connect
            .as_ref()
            .and_then(|connect| connect.builtin_proxy)
            .unwrap_or(true),
        mesh_ca: values.mesh_ca(&raw.connect.unwrap_or_default()),
        session_ttl_min: values.duration("session_ttl_min", raw.session_ttl_min.as_deref(), "10s"),
        default_query_time,
        max_query_time,
        discovery_max_stale: values.duration(
            "discovery_max_stale",
            raw.discovery_max_stale.as_deref(),
            "0s",
        ),
        validate_kv_keys: !raw.disable_kv_key_validation.unwrap_or(false),
        ui: values.ui(raw.ui, raw.ui_config.unwrap_or_default()),
        prometheus_retention: values.duration(
            "telemetry.prometheus_retention_time",
            telemetry.prometheus_retention_time.as_deref(),
            "60s",
        ),
        telemetry: values.telemetry(telemetry),
        unix_sockets: values.unix_sockets(raw.unix_sockets.unwrap_or_default()),
        pid_file: raw
            .pid_file
            .filter(|path| !path.is_empty())
            .map(PathBuf::from),
        allow_unencrypted,
        allow_open_http: raw.allow_open_http.unwrap_or(false),
        warnings: Vec::new(),
        written_settings: super::runtime::WrittenSettings::default(),
    };
    values.check_protection(&config);
    values.check_query_times(&config);
    config
}

impl ConfigBuilder<'_> {
    fn check_query_times(&mut self, config: &RuntimeConfig) {
        if config.default_query_time > config.max_query_time {
            let message = format!(
                "default_query_time {} is above max_query_time {}",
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
                "bootstrap_expect > 1 is not allowed with -dev, which forms a cluster of one at once"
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
        let path = path.filter(|path| !path.is_empty());
        if path.is_none() && !self.dev {
            self.problem(
                ProblemCode::Conflict,
                "data_dir",
                "data_dir is not set",
                Some("add -data-dir=/var/lib/weft, or use -dev"),
            );
        }
        path.map(PathBuf::from)
    }

    fn services(
        &mut self,
        lists: &[(&str, Option<Vec<serde_json::Value>>)],
        scripts: ScriptCheckPolicy,
    ) -> Vec<ServiceDefinition> {
        self.definitions(lists, |value| {
            // The schema validates only the outer keys; unknown keys in nested blocks are found here.
            let definition =
                ServiceDefinition::parse(value, UnknownKeys::Refuse).map_err(|e| e.to_string())?;
            let sidecar = definition.sidecar.iter().flat_map(|one| &one.checks);
            for check in definition.checks.iter().chain(sidecar) {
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

    /// Parses each item of `lists`, and records an error at the item's position.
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
