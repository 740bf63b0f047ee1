//! Renders the configuration shown by `/v1/agent/self`.
//!
//! [`debug_config`] uses the field names that Consul's tools expect. Only the settings listed here are shown, and
//! secrets are never included.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use weft_config::RuntimeConfig;
use weft_config::definition::ScriptCheckPolicy;
use weft_config::runtime::{
    AclDefaultPolicy, AclDownPolicy, BootstrapSetting, DnsConfig, JoinConfig, ListenAddr,
    TelemetryConfig, TlsOptions, TlsVersion,
};
use weft_proto::duration;

use super::node::CONSUL_VERSION;

/// Builds the `DebugConfig` object, which contains the effective settings from files, flags and defaults.
pub(super) fn debug_config(config: &RuntimeConfig, id: &str) -> Value {
    let network = &config.network;
    let expected = match config.bootstrap {
        BootstrapSetting::Expect(servers) => servers,
        BootstrapSetting::Join | BootstrapSetting::SingleServer => 0,
    };
    let scripts = config.checks.scripts;
    let dns = network
        .dns
        .iter()
        .flat_map(|at| [format!("tcp://{at}"), format!("udp://{at}")]);
    let dns: Vec<_> = dns.collect();
    let exposed = weft_config::exposure_warnings(config).into_iter();
    let exposed: Vec<String> = exposed.map(|warning| warning.message).collect();
    let pairs = [
        ("AdvertiseAddrLAN", json!(network.advertise.to_string())),
        ("AdvertiseAddrWAN", json!(network.advertise_wan.to_string())),
        ("BindAddr", json!(network.bind.to_string())),
        (
            "Bootstrap",
            json!(config.bootstrap == BootstrapSetting::SingleServer && !config.dev),
        ),
        ("BootstrapExpect", json!(expected)),
        ("CheckOutputMaxSize", json!(config.checks.output_max_bytes)),
        (
            "CheckUpdateInterval",
            json!(duration::format(config.checks.update_interval)),
        ),
        ("DNSAddrs", json!(dns)),
        (
            "DNSDomain",
            json!(format!("{}.", config.domain.trim_matches('.'))),
        ),
        (
            "DNSPort",
            json!(network.dns.first().map_or(-1, |at| i32::from(at.port()))),
        ),
        ("DataDir", json!(path(config.data_dir.as_deref()))),
        ("Datacenter", json!(config.datacenter)),
        (
            "DefaultQueryTime",
            json!(duration::format(config.default_query_time)),
        ),
        ("DevMode", json!(config.dev)),
        ("DiscardCheckOutput", json!(config.checks.discard_output)),
        (
            "EnableLocalScriptChecks",
            json!(scripts != ScriptCheckPolicy::Disabled),
        ),
        (
            "EnableRemoteScriptChecks",
            json!(scripts == ScriptCheckPolicy::Enabled),
        ),
        // This weft-specific field lists the interfaces that the configuration allows to be exposed without TLS.
        ("Exposed", json!(exposed)),
        ("GRPCAddrs", json!(addresses(&network.grpc))),
        ("GRPCPort", json!(port(&network.grpc))),
        ("GRPCTLSAddrs", json!(addresses(&network.all_grpc_tls()))),
        ("GRPCTLSPort", json!(port(&network.all_grpc_tls()))),
        ("HTTPAddrs", json!(addresses(&network.http))),
        ("HTTPBlockEndpoints", json!(config.http.block_endpoints)),
        ("HTTPPort", json!(port(&network.http))),
        ("HTTPSAddrs", json!(addresses(&network.https))),
        ("HTTPSPort", json!(port(&network.https))),
        ("LeaveOnTerm", json!(config.leave.on_terminate)),
        (
            "Logging",
            json!({"LogFilePath": path(config.log.file.as_deref()), "LogJSON": config.log.json, "LogLevel": config.log.level.as_str().to_uppercase()}),
        ),
        (
            "MaxQueryTime",
            json!(duration::format(config.max_query_time)),
        ),
        ("NodeID", json!(id)),
        ("NodeMeta", json!(config.node.meta)),
        ("NodeName", json!(config.node.name)),
        ("PrimaryDatacenter", json!(config.primary_datacenter)),
        ("SerfPortLAN", json!(network.serf_lan.port())),
        (
            "SerfPortWAN",
            json!(network.serf_wan.map_or(-1, |wan| i32::from(wan.port()))),
        ),
        ("ServerMode", json!(config.server)),
        ("ServerPort", json!(network.rpc.port())),
        (
            "SessionTTLMin",
            json!(duration::format(config.session_ttl_min)),
        ),
        ("SkipLeaveOnInt", json!(config.leave.skip_on_interrupt)),
    ];
    let groups = [
        acl_settings(config),
        server_settings(config),
        gossip_settings(config),
        limit_settings(config),
        dns_settings(&config.dns),
    ];
    let pairs = pairs.into_iter().chain(groups.into_iter().flatten());
    Value::Object(
        pairs
            .map(|(name, value)| (name.to_owned(), value))
            .collect(),
    )
}

type DebugSettings = Vec<(&'static str, Value)>;

/// Returns the ACL, audit log and sealing settings. As in Consul, secrets are shown as `hidden` even if they are not
/// set.
fn acl_settings(config: &RuntimeConfig) -> DebugSettings {
    let acl = &config.acl;
    let default_policy = match acl.default_policy {
        AclDefaultPolicy::Allow => "allow",
        AclDefaultPolicy::Deny => "deny",
    };
    let down_policy = match acl.down_policy {
        AclDownPolicy::Allow => "allow",
        AclDownPolicy::Deny => "deny",
        AclDownPolicy::ExtendCache => "extend-cache",
        AclDownPolicy::AsyncCache => "async-cache",
    };
    let resolver = json!({
        "ACLDefaultPolicy": default_policy,
        "ACLDownPolicy": down_policy,
        "ACLPolicyTTL": time(acl.policy_ttl),
        "ACLRoleTTL": time(acl.role_ttl),
        "ACLTokenTTL": time(acl.token_ttl),
        "ACLsEnabled": acl.enabled,
        "Datacenter": config.datacenter,
        "NodeName": config.node.name,
    });
    let tokens = json!({
        "ACLAgentRecoveryToken": "hidden",
        "ACLAgentToken": "hidden",
        "ACLConfigFileRegistrationToken": "hidden",
        "ACLDNSToken": "hidden",
        "ACLDefaultToken": "hidden",
        "ACLReplicationToken": "hidden",
        "EnablePersistence": acl.token_persistence,
    });
    vec![
        ("ACLEnableKeyListPolicy", json!(acl.key_list_policy)),
        ("ACLInitialManagementToken", json!("hidden")),
        ("ACLResolverSettings", resolver),
        ("ACLTokens", tokens),
        ("ACLsEnabled", json!(acl.enabled)),
        ("AuditEnabled", json!(config.audit.is_some())),
        // This field is specific to weft.
        ("HTTPAllowedHosts", json!(config.http.allowed_hosts)),
        ("SealingKeyFile", json!("hidden")),
    ]
}

/// Returns the version fields and the server settings for Raft, autopilot and the mesh.
fn server_settings(config: &RuntimeConfig) -> DebugSettings {
    let raft = &config.raft;
    let autopilot = &config.autopilot;
    let sidecars = config.network.sidecar_ports.as_ref();
    let revision = crate::node::revision();
    vec![
        ("Version", json!(CONSUL_VERSION)),
        ("VersionMetadata", json!("")),
        ("VersionPrerelease", json!("")),
        ("Revision", json!(revision)),
        (
            "AutopilotCleanupDeadServers",
            json!(autopilot.cleanup_dead_servers),
        ),
        (
            "AutopilotLastContactThreshold",
            time(autopilot.last_contact_threshold),
        ),
        (
            "AutopilotMaxTrailingLogs",
            json!(autopilot.max_trailing_logs),
        ),
        ("AutopilotMinQuorum", json!(autopilot.min_quorum)),
        (
            "AutopilotServerStabilizationTime",
            time(autopilot.server_stabilization_time),
        ),
        // The mesh cannot be switched off.
        ("ConnectEnabled", json!(true)),
        (
            "ConnectSidecarMinPort",
            json!(sidecars.map_or(0, |ports| *ports.start())),
        ),
        (
            "ConnectSidecarMaxPort",
            json!(sidecars.map_or(0, |ports| *ports.end())),
        ),
        ("RaftProtocol", json!(3)),
        ("RaftSnapshotInterval", time(raft.snapshot_interval)),
        ("RaftSnapshotThreshold", json!(raft.snapshot_threshold)),
        ("RaftTrailingLogs", json!(raft.trailing_logs)),
        ("RPCHoldTimeout", time(raft.rpc_hold_timeout)),
    ]
}

/// Returns the advertised addresses and the gossip and TLS settings.
fn gossip_settings(config: &RuntimeConfig) -> DebugSettings {
    let network = &config.network;
    let gossip = &config.gossip;
    let join = &config.join;
    let wan = &config.gossip_wan;
    let join_wan = &config.join_wan;
    let entries = |join: &JoinConfig| -> Vec<String> {
        let clouds = join.clouds.iter().map(ToString::to_string);
        join.retry_join.iter().cloned().chain(clouds).collect()
    };
    vec![
        (
            "SerfAdvertiseAddrLAN",
            json!(tcp(network.advertise_serf_lan())),
        ),
        (
            "SerfAdvertiseAddrWAN",
            json!(network.advertise_serf_wan().map(tcp)),
        ),
        ("SerfBindAddrLAN", json!(tcp(network.serf_lan))),
        ("SerfBindAddrWAN", json!(network.serf_wan.map(tcp))),
        ("RPCAdvertiseAddr", json!(tcp(network.advertise_rpc()))),
        ("RPCBindAddr", json!(tcp(network.rpc))),
        ("TaggedAddresses", json!(network.tagged_addresses)),
        ("SegmentName", json!("")),
        ("Segments", json!([])),
        ("DisableCoordinates", json!(!gossip.coordinates)),
        ("DisableKeyringFile", json!(!gossip.keyring_file)),
        ("EncryptKey", json!("hidden")),
        ("EncryptVerifyIncoming", json!(gossip.verify_incoming)),
        ("EncryptVerifyOutgoing", json!(gossip.verify_outgoing)),
        ("GossipLANGossipInterval", time(gossip.gossip_interval)),
        ("GossipLANGossipNodes", json!(gossip.gossip_nodes)),
        ("GossipLANProbeInterval", time(gossip.probe_interval)),
        ("GossipLANProbeTimeout", time(gossip.probe_timeout)),
        ("GossipLANRetransmitMult", json!(gossip.retransmit_mult)),
        ("GossipLANSuspicionMult", json!(gossip.suspicion_mult)),
        ("GossipWANGossipInterval", time(wan.gossip_interval)),
        ("GossipWANGossipNodes", json!(wan.gossip_nodes)),
        ("GossipWANProbeInterval", time(wan.probe_interval)),
        ("GossipWANProbeTimeout", time(wan.probe_timeout)),
        ("GossipWANRetransmitMult", json!(wan.retransmit_mult)),
        ("GossipWANSuspicionMult", json!(wan.suspicion_mult)),
        ("ReconnectTimeoutLAN", time(gossip.reconnect_timeout)),
        ("ReconnectTimeoutWAN", time(wan.reconnect_timeout)),
        ("RetryJoinIntervalWAN", time(join_wan.retry_interval)),
        ("RetryJoinWAN", json!(entries(join_wan))),
        (
            "RetryJoinMaxAttemptsWAN",
            json!(join_wan.retry_max.unwrap_or(0)),
        ),
        ("RejoinAfterLeave", json!(join.rejoin_after_leave)),
        ("RetryJoinIntervalLAN", time(join.retry_interval)),
        ("RetryJoinLAN", json!(entries(join))),
        (
            "RetryJoinMaxAttemptsLAN",
            json!(join.retry_max.unwrap_or(0)),
        ),
        (
            "TLS",
            json!({
                "EnableAgentTLSForChecks": config.checks.agent_tls,
                "GRPC": tls(&config.tls.grpc),
                "HTTPS": tls(&config.tls.https),
                "InternalRPC": tls(&config.tls.internal_rpc),
            }),
        ),
    ]
}

/// Returns the limit and telemetry settings.
fn limit_settings(config: &RuntimeConfig) -> DebugSettings {
    let limits = &config.limits;
    let http = &config.http;
    // Consul reports an unlimited rate as -1.
    let rpc_rate = limits.rpc_rate.map_or(json!(-1), |rate| json!(rate));
    vec![
        (
            "HTTPMaxConnsPerClient",
            json!(limits.http_max_conns_per_client),
        ),
        (
            "HTTPMaxBlockingQueries",
            json!(limits.http_max_blocking_queries),
        ),
        ("HTTPMaxHeaderBytes", json!(http.max_header_bytes)),
        (
            "HTTPSHandshakeTimeout",
            time(limits.https_handshake_timeout),
        ),
        ("HTTPUseCache", json!(http.use_cache)),
        ("KVMaxValueSize", json!(limits.kv_max_value_bytes)),
        ("TxnMaxReqLen", json!(limits.txn_max_request_bytes)),
        ("RPCHandshakeTimeout", time(limits.rpc_handshake_timeout)),
        ("RPCMaxBurst", json!(limits.rpc_max_burst)),
        (
            "RPCMaxConnsPerClient",
            json!(limits.rpc_max_conns_per_client),
        ),
        ("RPCRateLimit", rpc_rate),
        ("DiscoveryMaxStale", time(config.discovery_max_stale)),
        ("LeaveDrainTime", time(config.leave.drain_time)),
        ("PidFile", json!(path(config.pid_file.as_deref()))),
        (
            "DNSAltDomain",
            json!(config.alt_domain.as_deref().unwrap_or_default()),
        ),
        ("Telemetry", telemetry(&config.telemetry)),
    ]
}

fn dns_settings(dns: &DnsConfig) -> DebugSettings {
    let ttls = dns.service_ttl.iter();
    let ttls = ttls.map(|(name, ttl)| (name.clone(), time(*ttl)));
    let soa = &dns.soa;
    vec![
        ("DNSARecordLimit", json!(dns.a_record_limit)),
        ("DNSAllowStale", json!(dns.allow_stale)),
        ("DNSCacheMaxAge", time(dns.cache_max_age)),
        ("DNSDisableCompression", json!(dns.disable_compression)),
        ("DNSEnableTruncate", json!(dns.enable_truncate)),
        ("DNSMaxStale", time(dns.max_stale)),
        ("DNSNodeMetaTXT", json!(dns.node_meta_txt)),
        ("DNSNodeTTL", time(dns.node_ttl)),
        ("DNSOnlyPassing", json!(dns.only_passing)),
        ("DNSRecursorTimeout", time(dns.recursor_timeout)),
        ("DNSRecursors", json!(dns.recursors)),
        (
            "DNSSOA",
            json!({
                "Expire": soa.expire_seconds,
                "Minttl": soa.min_ttl_seconds,
                "Refresh": soa.refresh_seconds,
                "Retry": soa.retry_seconds,
            }),
        ),
        ("DNSServiceTTL", Value::Object(ttls.collect())),
        ("DNSUDPAnswerLimit", json!(dns.udp_answer_limit)),
        ("DNSUseCache", json!(dns.use_cache)),
    ]
}

fn telemetry(telemetry: &TelemetryConfig) -> Value {
    json!({
        "DisableHostname": telemetry.host.is_none(),
        "DogstatsdAddr": telemetry.dogstatsd.as_deref().unwrap_or_default(),
        "DogstatsdTags": telemetry.dogstatsd_tags,
        "FilterDefault": telemetry.filter_default,
        "MetricsPrefix": telemetry.prefix,
        "StatsdAddr": telemetry.statsd.as_deref().unwrap_or_default(),
        "StatsiteAddr": telemetry.statsite.as_deref().unwrap_or_default(),
    })
}

fn tls(options: &TlsOptions) -> Value {
    let version = match options.min_version {
        TlsVersion::V12 => "TLSv1_2",
        TlsVersion::V13 => "TLSv1_3",
    };
    json!({
        "CAFile": path(options.ca_file.as_deref()),
        "CAPath": path(options.ca_path.as_deref()),
        "CertFile": path(options.cert_file.as_deref()),
        "CipherSuites": options.cipher_suites,
        "KeyFile": "hidden",
        "TLSMinVersion": version,
        "VerifyIncoming": options.verify_incoming,
        "VerifyOutgoing": options.verify_outgoing,
        "VerifyServerHostname": options.verify_server_hostname,
    })
}

fn time(duration: Duration) -> Value {
    json!(duration::format(duration))
}

/// Formats an address the way Go prints a listener address.
fn tcp(address: SocketAddr) -> String {
    format!("tcp://{address}")
}

fn path(path: Option<&Path>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}

fn addresses(listeners: &[ListenAddr]) -> Vec<String> {
    let text = |at: &ListenAddr| match at {
        ListenAddr::Ip(at) => format!("tcp://{at}"),
        ListenAddr::Unix(path) => format!("unix://{}", path.display()),
    };
    listeners.iter().map(text).collect()
}

/// Returns the port of the first TCP listener, or -1 if there is no TCP listener.
pub(crate) fn port(listeners: &[ListenAddr]) -> i32 {
    let port = |at: &ListenAddr| match at {
        ListenAddr::Ip(at) => Some(i32::from(at.port())),
        ListenAddr::Unix(_) => None,
    };
    listeners.iter().find_map(port).unwrap_or(-1)
}

#[cfg(test)]
mod tests {
    use weft_config::{ConfigSources, MachineFacts};

    use super::*;

    /// Returns the debug configuration of a `-dev` agent with the given settings.
    fn shown(settings: &str) -> Value {
        let request = ConfigSources {
            dev: true,
            hcl: vec![settings.into()],
            ..ConfigSources::default()
        };
        let machine = MachineFacts {
            resolve: Default::default(),
            host_name: "n1".into(),
            ..MachineFacts::default()
        };
        let config = weft_config::load(&request, &machine);
        let config = config.unwrap_or_else(|problems| panic!("{problems}"));
        debug_config(&config, "id")
    }

    /// Covers the fields read by Consul's Go client and its tests, Nomad, the Terraform provider and consul-template.
    #[test]
    fn fields_read_by_clients_match_consul_format() {
        let shown = shown("");
        for (field, expected) in [
            ("ACLInitialManagementToken", json!("hidden")),
            ("ACLsEnabled", json!(false)),
            ("AutopilotLastContactThreshold", json!("1s")),
            ("ConnectEnabled", json!(true)),
            (
                "DNSAddrs",
                json!(["tcp://127.0.0.1:8600", "udp://127.0.0.1:8600"]),
            ),
            ("DNSPort", json!(8600)),
            ("DNSRecursorTimeout", json!("2s")),
            ("EncryptKey", json!("hidden")),
            ("GRPCAddrs", json!(["tcp://127.0.0.1:8502"])),
            ("GRPCPort", json!(8502)),
            ("GRPCTLSAddrs", json!(["tcp://127.0.0.1:8503"])),
            ("GRPCTLSPort", json!(8503)),
            ("HTTPAddrs", json!(["tcp://127.0.0.1:8500"])),
            ("KVMaxValueSize", json!(524_288)),
            ("RPCAdvertiseAddr", json!("tcp://127.0.0.1:8300")),
            ("RPCRateLimit", json!(-1)),
            ("SerfAdvertiseAddrLAN", json!("tcp://127.0.0.1:8301")),
            ("SerfBindAddrLAN", json!("tcp://127.0.0.1:8301")),
            ("ServerMode", json!(true)),
            ("Version", json!(CONSUL_VERSION)),
        ] {
            assert_eq!(shown[field], expected, "{field}");
        }
    }

    #[test]
    fn debug_config_hides_tokens() {
        let tokens = "default = \"s3cret\" agent = \"s3cret\" initial_management = \"s3cret\"";
        let shown = shown(&format!("acl {{ enabled = true tokens {{ {tokens} }} }}"));
        assert_eq!(shown["ACLResolverSettings"]["ACLsEnabled"], json!(true));
        assert!(!shown.to_string().contains("s3cret"));
    }
}
