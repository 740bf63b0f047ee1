//! Assembles the runtime configuration by passing each merged setting to the builder method that validates it.

use std::path::Path;

use ipnet::IpNet;
use weft_catalog::intention::DefaultPolicy;

use super::network::DefaultBind;
use super::values::ConfigBuilder;
use super::{implied_intention_policy, network, proxy};
use crate::address_template::parse_network;
use crate::definition::ScriptCheckPolicy;
use crate::problem::ProblemCode;
use crate::raw::{RawConfig, RawPerformance};
use crate::runtime::AutoEncryptRole;
use crate::runtime::{
    AclConfig, BootstrapSetting, ChecksConfig, EnrolmentConfig, JoinConfig, LeaveConfig, LogConfig,
    NetworkConfig, NodeConfig, RuntimeConfig, RuntimeGossipConfig, RuntimeRaftConfig, TlsConfig,
    WrittenSettings,
};

pub(super) fn assemble(values: &mut ConfigBuilder<'_>, mut raw: RawConfig) -> RuntimeConfig {
    let server = raw.server.unwrap_or(false);
    let (gossip, gossip_wan) = gossip_pools(values, &mut raw);
    let allow_unencrypted = raw.allow_unencrypted.unwrap_or(false);
    let data_dir = values.data_dir(raw.data_dir.take());
    let (tls, network) = tls_and_network(values, &mut raw, &gossip, data_dir.as_deref());
    reject_unsupported(values, &raw);
    let own_dns = network.dns.clone();
    let datacenter = values
        .datacenter("datacenter", raw.datacenter.as_deref())
        .unwrap_or_else(|| "dc1".into());
    let primary = values.datacenter("primary_datacenter", raw.primary_datacenter.as_deref());
    let acl = values.acl(raw.acl.take().unwrap_or_default(), &datacenter);
    let (domain, alt_domain) = values.domains(raw.domain.as_deref(), raw.alt_domain.as_deref());
    let recursors = raw.recursors.take().unwrap_or_default();

    let (bootstrap, read_replica) = server_role(values, &raw);
    let node = node(values, &mut raw);
    let (join, join_wan, enrolment) = join_settings(values, &mut raw, &network);
    let performance = raw.performance.take().unwrap_or_default();
    let raft = raft(values, &mut raw, &performance);
    let leave = leave_settings(values, &raw, &performance);
    let log = log(values, &mut raw);
    let (scripts, checks) = checks(values, &raw);
    let default_intention_policy = intention_policy(values, &raw, &acl);
    let definitions = [("service", raw.service), ("services", raw.services)];
    let mut services = values.services(&definitions, scripts);
    let connect = raw.connect.as_ref();
    let builtin_proxy = connect.and_then(|connect| connect.builtin_proxy) != Some(false);
    let telemetry = raw.telemetry.unwrap_or_default();
    let [
        default_query_time,
        max_query_time,
        discovery_max_stale,
        prometheus_retention,
    ] = [
        ("default_query_time", &raw.default_query_time, "5m"),
        ("max_query_time", &raw.max_query_time, "10m"),
        ("discovery_max_stale", &raw.discovery_max_stale, "0s"),
        (
            "telemetry.prometheus_retention_time",
            &telemetry.prometheus_retention_time,
            "60s",
        ),
    ]
    .map(|(key, value, default)| values.duration(key, value.as_deref(), default));
    let config = RuntimeConfig {
        dev: values.dev,
        server,
        bootstrap,
        read_replica,
        primary_datacenter: primary.unwrap_or_else(|| datacenter.clone()),
        datacenter,
        domain,
        alt_domain,
        node,
        data_dir,
        network,
        join,
        join_wan,
        enrolment,
        gossip,
        gossip_wan,
        tls,
        audit: values.audit(raw.audit.unwrap_or_default()),
        sealing_key_file: ConfigBuilder::path(raw.sealing_key_file),
        sealing_key_vault: raw.sealing_key_vault.map(|block| block.to_string().into()),
        recovery_key_file: ConfigBuilder::path(raw.recovery_key_file),
        raft,
        autopilot: values.autopilot(&raw.autopilot.unwrap_or_default()),
        dns: values.dns(&raw.dns_config.unwrap_or_default(), &recursors, &own_dns),
        http: values.http(raw.http_config.unwrap_or_default()),
        limits: values.limits(&raw.limits.unwrap_or_default()),
        views: values.views(&raw.views.unwrap_or_default()),
        proxy: proxy(raw.proxy.unwrap_or_default()),
        docker: values.docker(raw.docker.unwrap_or_default(), &mut services),
        kubernetes: super::kubernetes(raw.kubernetes.unwrap_or_default()),
        log,
        checks,
        services,
        node_checks: values.node_checks(&[("check", raw.check), ("checks", raw.checks)], scripts),
        watches: values.watches(raw.watches, scripts),
        first_entries: values
            .first_entries(raw.config_entries.and_then(|section| section.bootstrap)),
        leave,
        default_intention_policy,
        acl,
        builtin_proxy,
        mesh_ca: values.mesh_ca(&raw.connect.unwrap_or_default()),
        session_ttl_min: values.duration("session_ttl_min", raw.session_ttl_min.as_deref(), "10s"),
        default_query_time,
        max_query_time,
        discovery_max_stale,
        validate_kv_keys: !raw.disable_kv_key_validation.unwrap_or(false),
        ui: values.ui(raw.ui, raw.ui_config.unwrap_or_default()),
        prometheus_retention,
        telemetry: values.telemetry(telemetry),
        unix_sockets: values.unix_sockets(raw.unix_sockets.unwrap_or_default()),
        pid_file: ConfigBuilder::path(raw.pid_file),
        watched_paths: Vec::new(),
        translate_wan_addrs: raw.translate_wan_addrs.unwrap_or(false),
        peering_enabled: raw.peering.and_then(|peering| peering.enabled) != Some(false),
        allow_unencrypted,
        allow_open_http: raw.allow_open_http.unwrap_or(false),
        warnings: Vec::new(),
        written_settings: WrittenSettings::default(),
    };
    values.check_protection(&config);
    values.check_query_times(&config);
    config
}

/// Builds the gossip settings for the LAN pool and the WAN pool.
fn gossip_pools(
    values: &mut ConfigBuilder<'_>,
    raw: &mut RawConfig,
) -> (RuntimeGossipConfig, RuntimeGossipConfig) {
    let mut gossip = values.gossip(
        raw.gossip_lan.take().unwrap_or_default(),
        raw.encrypt.as_deref(),
        [raw.encrypt_verify_incoming, raw.encrypt_verify_outgoing],
        raw.reconnect_timeout.as_deref(),
        [
            !raw.disable_coordinates.unwrap_or(false),
            !raw.disable_keyring_file.unwrap_or(false),
        ],
    );
    let mut gossip_wan = values.gossip_wan(
        raw.gossip_wan.take().unwrap_or_default(),
        &gossip,
        raw.reconnect_timeout_wan.as_deref(),
    );
    gossip.allowed_networks = networks(
        values,
        "serf_lan_allowed_cidrs",
        raw.serf_lan_allowed_cidrs.take(),
    );
    gossip_wan.allowed_networks = networks(
        values,
        "serf_wan_allowed_cidrs",
        raw.serf_wan_allowed_cidrs.take(),
    );
    (gossip, gossip_wan)
}

fn networks(values: &mut ConfigBuilder<'_>, key: &str, given: Option<Vec<String>>) -> Vec<IpNet> {
    let parsed = given.into_iter().flatten().filter_map(|text| {
        let network = parse_network(&text);
        if network.is_none() {
            values.problem(
                ProblemCode::BadValue,
                key,
                format!("{key} {text:?} is not a network such as 10.0.0.0/8"),
                None,
            );
        }
        network
    });
    parsed.collect()
}

/// Builds the TLS and network settings together, because they depend on each other. Encryption determines the default
/// bind address, and the enabled ports determine which certificates are needed.
fn tls_and_network(
    values: &mut ConfigBuilder<'_>,
    raw: &mut RawConfig,
    gossip: &RuntimeGossipConfig,
    data_dir: Option<&Path>,
) -> (TlsConfig, NetworkConfig) {
    let given = raw.tls.take().unwrap_or_default();
    let for_grpc = given.grpc.as_ref().and_then(|grpc| grpc.use_auto_cert) != Some(false);
    let mut tls = values.tls(given);
    let mut auto = raw.auto_encrypt.take().unwrap_or_default();
    let server = raw.server.unwrap_or(false);
    let has_join_token = !server && (raw.join_token.is_some() || raw.join_token_file.is_some());
    if has_join_token {
        // Disable `auto_encrypt`, because the agent obtains its certificate with the join token.
        auto.tls = None;
    }
    values.auto_encrypt(auto, server, &mut tls);
    let has_identity = tls.internal_rpc.has_certificate()
        || matches!(tls.auto_encrypt, AutoEncryptRole::Client { .. });
    // A client agent can encrypt all of its traffic without a certificate of its own.
    let is_encrypted_client = !server
        && gossip.key.is_some()
        && gossip.verify_incoming
        && gossip.verify_outgoing
        && tls.internal_rpc.has_roots()
        && tls.internal_rpc.verify_outgoing;
    let default_bind =
        if (gossip.key.is_some() && has_identity) || raw.allow_unencrypted == Some(true) {
            DefaultBind::AllInterfaces
        } else if is_encrypted_client || has_join_token {
            DefaultBind::AllInterfacesIfAdvertised
        } else {
            DefaultBind::Loopback
        };
    let mut network = addresses(values, raw, default_bind);
    for (name, address) in raw.tagged_addresses.take().unwrap_or_default() {
        // As in Consul, `lan` and `wan` are always derived from the advertised addresses and cannot be overridden here.
        network.tagged_addresses.entry(name).or_insert(address);
    }
    ConfigBuilder::use_automatic_certificate(&mut tls, &network, data_dir, for_grpc);
    for (name, options) in [
        ("internal_rpc", &tls.internal_rpc),
        ("https", &tls.https),
        ("grpc", &tls.grpc),
    ] {
        values.tls_rules(name, options);
    }
    values.disable_tls_without_certificate(&mut network, &tls);
    if raw.peering.as_ref().and_then(|peering| peering.enabled) == Some(false) {
        network.peering.clear();
    }
    (tls, network)
}

/// Rejects unsupported settings that would isolate or route traffic, such as partitions and segments.
fn reject_unsupported(values: &mut ConfigBuilder<'_>, raw: &RawConfig) {
    let is_named = |name: &Option<String>| {
        name.as_deref()
            .is_some_and(|name| !matches!(name, "" | "default"))
    };
    let through_gateways = raw
        .connect
        .as_ref()
        .and_then(|connect| connect.enable_mesh_gateway_wan_federation);
    let apart = "remove it, or run a separate cluster and peer the two clusters";
    let direct = "remove it, and let the servers of all datacenters reach each other (retry_join_wan), or peer the clusters";
    for (key, is_set, hint) in [
        ("partition", is_named(&raw.partition), apart),
        ("segment", is_named(&raw.segment), apart),
        (
            "primary_gateways",
            raw.primary_gateways
                .as_ref()
                .is_some_and(|all| !all.is_empty()),
            direct,
        ),
        (
            "connect.enable_mesh_gateway_wan_federation",
            through_gateways == Some(true),
            direct,
        ),
    ] {
        if is_set {
            values.problem(
                ProblemCode::Unsupported,
                key,
                format!("{key} is not supported"),
                Some(hint),
            );
        }
    }
}

fn addresses(
    values: &mut ConfigBuilder<'_>,
    raw: &mut RawConfig,
    default_bind: DefaultBind,
) -> NetworkConfig {
    values.network(network::AddressSettings {
        server: raw.server.unwrap_or(false),
        default_bind,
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
        addresses: raw.addresses.take().unwrap_or_default(),
        ports: raw.ports.take().unwrap_or_default(),
    })
}

/// Returns how this server bootstraps or joins a cluster, and whether it is a read replica.
fn server_role(values: &mut ConfigBuilder<'_>, raw: &RawConfig) -> (BootstrapSetting, bool) {
    let server = raw.server.unwrap_or(false);
    let bootstrap = values.bootstrap(raw.bootstrap.unwrap_or(false), raw.bootstrap_expect, server);
    let read_replica = raw.read_replica == Some(true) || raw.non_voting_server == Some(true);
    if read_replica && values.can_be_read_replica(server, bootstrap) {
        // A read replica always joins an existing cluster, even if it shares the `bootstrap_expect` setting of the
        // other servers.
        return (BootstrapSetting::Join, true);
    }
    (bootstrap, false)
}

fn node(values: &mut ConfigBuilder<'_>, raw: &mut RawConfig) -> NodeConfig {
    values.node(
        raw.node_name.take(),
        raw.node_id.take(),
        raw.node_meta.take().unwrap_or_default(),
        raw.locality.take().unwrap_or_default(),
    )
}

/// Builds the LAN join settings, the WAN join settings and the join token settings.
fn join_settings(
    values: &mut ConfigBuilder<'_>,
    raw: &mut RawConfig,
    network: &NetworkConfig,
) -> (JoinConfig, JoinConfig, EnrolmentConfig) {
    let server = raw.server.unwrap_or(false);
    let own_gossip = [network.advertise_serf_lan(), network.serf_lan];
    let own_gossip_wan = [network.advertise_serf_wan(), network.serf_wan];
    let mut retry_join = raw.retry_join.take().unwrap_or_default();
    let mut join_token = raw.join_token.take();
    let mut join_token_file = raw.join_token_file.take();
    let join_tokens = raw.join_tokens.take().unwrap_or_default();
    values.auto_config(
        raw.auto_config.take().unwrap_or_default(),
        server,
        &mut join_token,
        &mut join_token_file,
        &mut retry_join,
    );
    let join = values.join(
        own_gossip,
        raw.start_join.take().unwrap_or_default(),
        retry_join,
        raw.retry_interval.as_deref(),
        raw.retry_max,
        raw.rejoin_after_leave,
    );
    let join_wan = values.join_wan(
        own_gossip_wan,
        [raw.start_join_wan.take(), raw.retry_join_wan.take()],
        raw.retry_interval_wan.as_deref(),
        raw.retry_max_wan,
        raw.rejoin_after_leave,
    );
    let enrolment = values.enrolment(join_token, join_token_file, join_tokens);
    (join, join_wan, enrolment)
}

fn raft(
    values: &mut ConfigBuilder<'_>,
    raw: &mut RawConfig,
    performance: &RawPerformance,
) -> RuntimeRaftConfig {
    values.raft(
        performance,
        &raw.raft_logstore.take().unwrap_or_default(),
        raw.raft_snapshot_threshold,
        raw.raft_snapshot_interval.as_deref(),
        raw.raft_trailing_logs,
    )
}

fn leave_settings(
    values: &mut ConfigBuilder<'_>,
    raw: &RawConfig,
    performance: &RawPerformance,
) -> LeaveConfig {
    let server = raw.server.unwrap_or(false);
    let drain_time = values.duration(
        "performance.leave_drain_time",
        performance.leave_drain_time.as_deref(),
        "5s",
    );
    LeaveConfig {
        // With Docker enabled, do not leave by default, because containers keep running while the agent restarts.
        on_terminate: raw.leave_on_terminate.unwrap_or(
            !server && raw.docker.as_ref().and_then(|docker| docker.enabled) != Some(true),
        ),
        skip_on_interrupt: raw.skip_leave_on_interrupt.unwrap_or(server),
        drain_time,
    }
}

fn log(values: &mut ConfigBuilder<'_>, raw: &mut RawConfig) -> LogConfig {
    /// The default log file is rotated and pruned, so that it cannot fill the disk.
    const DEFAULT_FILE_BYTES: i64 = 10 << 20;
    const DEFAULT_FILES_KEPT: i64 = 10;

    if let Some(default) = &values.machine.default_log_file
        && raw.log_file.as_ref().is_none_or(String::is_empty)
    {
        raw.log_file = Some(default.to_string_lossy().into_owned());
        raw.log_rotate_bytes.get_or_insert(DEFAULT_FILE_BYTES);
        raw.log_rotate_max_files.get_or_insert(DEFAULT_FILES_KEPT);
    }
    let log = values.log(
        raw.log_level.as_deref(),
        raw.log_json,
        raw.log_file.take(),
        raw.log_rotate_bytes,
        raw.log_rotate_duration.as_deref(),
        raw.log_rotate_max_files,
    );
    let system = [
        "KERN", "USER", "MAIL", "DAEMON", "AUTH", "SYSLOG", "LPR", "NEWS", "UUCP", "CRON",
        "AUTHPRIV", "FTP",
    ];
    let local = [
        "LOCAL0", "LOCAL1", "LOCAL2", "LOCAL3", "LOCAL4", "LOCAL5", "LOCAL6", "LOCAL7",
    ];
    let facilities: Vec<_> = system
        .into_iter()
        .zip(0..)
        .chain(local.into_iter().zip(16..))
        .collect();
    let syslog_facility = (raw.enable_syslog == Some(true)).then(|| {
        values.choice(
            "syslog_facility",
            raw.syslog_facility.as_deref(),
            &facilities,
            16,
        )
    });
    LogConfig {
        syslog_facility,
        ..log
    }
}

fn checks(values: &mut ConfigBuilder<'_>, raw: &RawConfig) -> (ScriptCheckPolicy, ChecksConfig) {
    // As in Consul, `enable_script_checks` implies `enable_local_script_checks`.
    let scripts = match (raw.enable_script_checks, raw.enable_local_script_checks) {
        (Some(true), _) => ScriptCheckPolicy::Enabled,
        (_, Some(true)) => ScriptCheckPolicy::ConfigFilesOnly,
        _ => ScriptCheckPolicy::Disabled,
    };
    let checks = values.checks(
        raw.check_update_interval.as_deref(),
        raw.discard_check_output,
        raw.check_output_max_size,
        scripts,
        [
            raw.enable_link_local_checks,
            raw.enable_agent_tls_for_checks,
        ],
    );
    (scripts, checks)
}

fn intention_policy(
    values: &mut ConfigBuilder<'_>,
    raw: &RawConfig,
    acl: &AclConfig,
) -> DefaultPolicy {
    values.choice(
        "default_intention_policy",
        raw.default_intention_policy.as_deref(),
        &[
            ("allow", DefaultPolicy::Allow),
            ("deny", DefaultPolicy::Deny),
        ],
        implied_intention_policy(acl),
    )
}
