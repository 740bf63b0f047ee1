//! Gives each key of the merged files to the part of the builder that checks it.

use weft_catalog::intention::DefaultPolicy;

use super::values::ConfigBuilder;
use super::{implied_intention_policy, network, proxy};
use crate::definition::ScriptCheckPolicy;
use crate::raw::{RawConfig, RawPerformance};
use crate::runtime::{
    AclConfig, BootstrapSetting, ChecksConfig, EnrolmentConfig, JoinConfig, LeaveConfig, LogConfig,
    NetworkConfig, NodeConfig, RuntimeConfig, RuntimeGossipConfig, RuntimeRaftConfig, TlsConfig,
    WrittenSettings,
};

pub(super) fn assemble(values: &mut ConfigBuilder<'_>, mut raw: RawConfig) -> RuntimeConfig {
    let server = raw.server.unwrap_or(false);
    let tls = values.tls(raw.tls.take().unwrap_or_default());
    let (gossip, gossip_wan) = gossip_pools(values, &mut raw);
    let allow_unencrypted = raw.allow_unencrypted.unwrap_or(false);
    let is_encrypted = gossip.key.is_some() && tls.internal_rpc.has_certificate();
    let mut network = addresses(values, &mut raw, is_encrypted || allow_unencrypted);
    values.disable_tls_without_certificate(&mut network, &tls);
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
    let (join, join_wan, enrolment) = joining(values, &mut raw, &network, &tls);
    let performance = raw.performance.take().unwrap_or_default();
    let raft = raft(values, &mut raw, &performance);
    let leave = leaving(values, &raw, &performance);
    let log = log(values, &mut raw);
    let (scripts, checks) = checks(values, &raw);
    let default_intention_policy = intention_policy(values, &raw, &acl);
    let definitions = [("service", raw.service), ("services", raw.services)];
    let services = values.services(&definitions, scripts);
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
        data_dir: values.data_dir(raw.data_dir),
        network,
        join,
        join_wan,
        enrolment,
        gossip,
        gossip_wan,
        tls,
        audit: values.audit(raw.audit.unwrap_or_default()),
        sealing_key_file: ConfigBuilder::path(raw.sealing_key_file),
        recovery_key_file: ConfigBuilder::path(raw.recovery_key_file),
        raft,
        autopilot: values.autopilot(&raw.autopilot.unwrap_or_default()),
        dns: values.dns(&raw.dns_config.unwrap_or_default(), &recursors, &own_dns),
        http: values.http(raw.http_config.unwrap_or_default()),
        limits: values.limits(&raw.limits.unwrap_or_default()),
        views: values.views(&raw.views.unwrap_or_default()),
        proxy: proxy(raw.proxy.unwrap_or_default()),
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
        allow_unencrypted,
        allow_open_http: raw.allow_open_http.unwrap_or(false),
        warnings: Vec::new(),
        written_settings: WrittenSettings::default(),
    };
    values.check_protection(&config);
    values.check_query_times(&config);
    config
}

/// The settings of the LAN pool and of the WAN pool.
fn gossip_pools(
    values: &mut ConfigBuilder<'_>,
    raw: &mut RawConfig,
) -> (RuntimeGossipConfig, RuntimeGossipConfig) {
    let gossip = values.gossip(
        raw.gossip_lan.take().unwrap_or_default(),
        raw.encrypt.as_deref(),
        [raw.encrypt_verify_incoming, raw.encrypt_verify_outgoing],
        raw.reconnect_timeout.as_deref(),
        [
            !raw.disable_coordinates.unwrap_or(false),
            !raw.disable_keyring_file.unwrap_or(false),
        ],
    );
    let gossip_wan = values.gossip_wan(
        raw.gossip_wan.take().unwrap_or_default(),
        &gossip,
        raw.reconnect_timeout_wan.as_deref(),
    );
    (gossip, gossip_wan)
}

fn addresses(
    values: &mut ConfigBuilder<'_>,
    raw: &mut RawConfig,
    bind_all_interfaces: bool,
) -> NetworkConfig {
    values.network(network::AddressSettings {
        server: raw.server.unwrap_or(false),
        bind_all_interfaces,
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

/// How this server gets its cluster, and whether it is a read replica.
fn server_role(values: &mut ConfigBuilder<'_>, raw: &RawConfig) -> (BootstrapSetting, bool) {
    let server = raw.server.unwrap_or(false);
    let bootstrap = values.bootstrap(raw.bootstrap.unwrap_or(false), raw.bootstrap_expect, server);
    let read_replica = raw.read_replica == Some(true) || raw.non_voting_server == Some(true);
    if read_replica && values.can_be_read_replica(server, bootstrap) {
        // It joins a cluster, also if it has the `bootstrap_expect` of the other servers.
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

/// The addresses to join in the LAN and in the WAN, and the settings of join tokens.
fn joining(
    values: &mut ConfigBuilder<'_>,
    raw: &mut RawConfig,
    network: &NetworkConfig,
    tls: &TlsConfig,
) -> (JoinConfig, JoinConfig, EnrolmentConfig) {
    let server = raw.server.unwrap_or(false);
    let own_gossip = [network.advertise_serf_lan(), network.serf_lan];
    let own_gossip_wan = [network.advertise_serf_wan(), network.serf_wan];
    let mut retry_join = raw.retry_join.take().unwrap_or_default();
    let mut join_token = (raw.join_token.take(), raw.join_token_file.take());
    let join_tokens = raw.join_tokens.take().unwrap_or_default();
    values.auto_config(
        raw.auto_config.take().unwrap_or_default(),
        server,
        &mut join_token,
        &mut retry_join,
    );
    values.auto_encrypt(
        raw.auto_encrypt.take().unwrap_or_default(),
        server,
        join_tokens.cert_file.is_some(),
        tls.internal_rpc.has_certificate() || join_token.0.is_some() || join_token.1.is_some(),
    );
    let join_lists = (raw.start_join.take().unwrap_or_default(), retry_join);

    let join = values.join(
        own_gossip,
        join_lists,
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
    (join, join_wan, values.enrolment(join_token, join_tokens))
}

fn raft(
    values: &mut ConfigBuilder<'_>,
    raw: &mut RawConfig,
    performance: &RawPerformance,
) -> RuntimeRaftConfig {
    let snapshots = (
        raw.raft_snapshot_threshold,
        raw.raft_snapshot_interval.as_deref(),
        raw.raft_trailing_logs,
    );
    values.raft(
        performance,
        &raw.raft_logstore.take().unwrap_or_default(),
        snapshots,
    )
}

fn leaving(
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
        on_terminate: raw.leave_on_terminate.unwrap_or(!server),
        skip_on_interrupt: raw.skip_leave_on_interrupt.unwrap_or(server),
        drain_time,
    }
}

fn log(values: &mut ConfigBuilder<'_>, raw: &mut RawConfig) -> LogConfig {
    values.log(
        (raw.log_level.as_deref(), raw.log_json, raw.log_file.take()),
        (
            raw.log_rotate_bytes,
            raw.log_rotate_duration.as_deref(),
            raw.log_rotate_max_files,
        ),
    )
}

fn checks(values: &mut ConfigBuilder<'_>, raw: &RawConfig) -> (ScriptCheckPolicy, ChecksConfig) {
    // As in Consul, `enable_script_checks` includes `enable_local_script_checks`.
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
