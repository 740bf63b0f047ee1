//! The merged settings as optional values, before defaults and validation are applied.
//!
//! There is one struct per section and one field per effective key, named as in the configuration files.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

macro_rules! raw {
    ($(#[$doc:meta])* $name:ident { $($field:ident: $kind:ty),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, Deserialize, PartialEq)]
        #[serde(default, deny_unknown_fields)]
        pub(super) struct $name {
            $(pub(super) $field: Option<$kind>,)*
        }
    };
}

raw! {
    /// The top level of a configuration file.
    RawConfig {
        acl: RawAcl,
        addresses: RawAddresses,
        advertise_addr: String,
        advertise_addr_ipv4: String,
        advertise_addr_ipv6: String,
        advertise_addr_wan: String,
        advertise_addr_wan_ipv4: String,
        advertise_addr_wan_ipv6: String,
        allow_open_http: bool,
        allow_unencrypted: bool,
        alt_domain: String,
        audit: RawAudit,
        auto_config: RawAutoConfig,
        auto_encrypt: RawAutoEncrypt,
        auto_reload_config: bool,
        autopilot: RawAutopilot,
        bind_addr: String,
        bootstrap: bool,
        bootstrap_expect: i64,
        check: Vec<Value>,
        check_output_max_size: i64,
        check_update_interval: String,
        checks: Vec<Value>,
        client_addr: String,
        config_entries: RawConfigEntries,
        connect: RawConnect,
        data_dir: String,
        datacenter: String,
        default_intention_policy: String,
        default_query_time: String,
        disable_coordinates: bool,
        disable_keyring_file: bool,
        disable_kv_key_validation: bool,
        discard_check_output: bool,
        discovery_max_stale: String,
        dns_config: RawDns,
        docker: RawDocker,
        kubernetes: RawKubernetes,
        domain: String,
        enable_agent_tls_for_checks: bool,
        enable_link_local_checks: bool,
        enable_local_script_checks: bool,
        enable_script_checks: bool,
        enable_syslog: bool,
        encrypt: String,
        encrypt_verify_incoming: bool,
        encrypt_verify_outgoing: bool,
        gossip_lan: RawGossip,
        gossip_wan: RawGossip,
        http_config: RawHttp,
        join_token: String,
        join_token_file: String,
        join_tokens: RawJoinTokens,
        leave_on_terminate: bool,
        limits: RawLimits,
        locality: RawLocality,
        log_file: String,
        log_json: bool,
        log_level: String,
        log_rotate_bytes: i64,
        log_rotate_duration: String,
        log_rotate_max_files: i64,
        max_query_time: String,
        node_id: String,
        node_meta: BTreeMap<String, String>,
        node_name: String,
        non_voting_server: bool,
        partition: String,
        peering: RawPeering,
        performance: RawPerformance,
        pid_file: String,
        ports: RawPorts,
        primary_datacenter: String,
        primary_gateways: Vec<String>,
        proxy: RawProxy,
        raft_logstore: RawLogStore,
        raft_snapshot_interval: String,
        raft_snapshot_threshold: i64,
        raft_trailing_logs: i64,
        read_replica: bool,
        reconnect_timeout: String,
        reconnect_timeout_wan: String,
        recursors: Vec<String>,
        rejoin_after_leave: bool,
        retry_interval: String,
        retry_interval_wan: String,
        retry_join: Vec<String>,
        retry_join_wan: Vec<String>,
        retry_max: i64,
        retry_max_wan: i64,
        sealing_key_file: String,
        sealing_key_vault: Value,
        recovery_key_file: String,
        segment: String,
        serf_lan: String,
        serf_lan_allowed_cidrs: Vec<String>,
        serf_wan: String,
        serf_wan_allowed_cidrs: Vec<String>,
        server: bool,
        service: Vec<Value>,
        services: Vec<Value>,
        session_ttl_min: String,
        skip_leave_on_interrupt: bool,
        start_join: Vec<String>,
        start_join_wan: Vec<String>,
        syslog_facility: String,
        tagged_addresses: BTreeMap<String, String>,
        telemetry: RawTelemetry,
        tls: RawTls,
        translate_wan_addrs: bool,
        ui: bool,
        ui_config: RawUi,
        unix_sockets: RawUnixSockets,
        views: RawViews,
        watches: Vec<Value>,
    }
}

raw! {
    RawAcl {
        default_policy: String,
        down_policy: String,
        enable_key_list_policy: bool,
        enable_token_persistence: bool,
        enable_token_replication: bool,
        enabled: bool,
        initial_tokens: Vec<RawInitialToken>,
        policy_ttl: String,
        readable_secrets: bool,
        local_registration: bool,
        role_ttl: String,
        token_ttl: String,
        tokens: RawAclTokens,
    }
}
raw! {
    /// The `acl.tokens` section, with one token secret per purpose.
    RawAclTokens {
        agent: String,
        agent_recovery: String,
        config_file_service_registration: String,
        default: String,
        dns: String,
        initial_management: String,
        replication: String,
    }
}
raw! {
    /// An entry of `acl.initial_tokens`.
    RawInitialToken {
        accessor_id: String,
        description: String,
        node_identities: Vec<RawNodeIdentity>,
        policies: Vec<String>,
        secret_sha256: String,
        templated_policies: Vec<String>,
    }
}
raw! {
    RawNodeIdentity { datacenter: String, node_name: String }
}
raw! {
    RawAudit { enabled: bool, sink: BTreeMap<String, RawAuditSink> }
}
raw! {
    /// A block of `audit.sink`.
    RawAuditSink {
        delivery_guarantee: String,
        format: String,
        mode: String,
        path: String,
        rotate_bytes: i64,
        rotate_duration: String,
        rotate_max_files: i64,
        r#type: String,
    }
}
raw! {
    RawAddresses { dns: String, grpc: String, grpc_tls: String, http: String, https: String, metrics: String }
}
raw! {
    RawAutopilot {
        cleanup_dead_servers: bool,
        last_contact_threshold: String,
        max_trailing_logs: i64,
        min_quorum: i64,
        server_stabilization_time: String,
        upgrade_finalize_after: String,
        await_restore: bool,
    }
}
raw! {
    RawConnect {
        builtin_proxy: bool,
        ca_config: Value,
        ca_provider: String,
        enable_mesh_gateway_wan_federation: bool,
    }
}
raw! {
    RawDns {
        a_record_limit: i64,
        allow_stale: bool,
        cache_max_age: String,
        disable_compression: bool,
        enable_additional_node_meta_txt: bool,
        enable_truncate: bool,
        max_stale: String,
        node_ttl: String,
        only_passing: bool,
        recursor_strategy: String,
        recursor_timeout: String,
        service_ttl: BTreeMap<String, String>,
        soa: RawSoa,
        udp_answer_limit: i64,
        use_cache: bool,
    }
}
raw! {
    /// `dns_config.soa`, in seconds.
    RawSoa { expire: i64, min_ttl: i64, refresh: i64, retry: i64 }
}
raw! {
    RawGossip {
        gossip_interval: String,
        gossip_nodes: i64,
        probe_interval: String,
        probe_timeout: String,
        retransmit_mult: i64,
        suspicion_mult: i64,
    }
}
raw! {
    RawHttp {
        allow_write_http_from: Vec<String>,
        allowed_hosts: Vec<String>,
        block_endpoints: Vec<String>,
        idle_timeout: String,
        max_header_bytes: i64,
        read_header_timeout: String,
        read_timeout: String,
        response_headers: BTreeMap<String, String>,
        stall_timeout: String,
        use_cache: bool,
        write_timeout: String,
    }
}
raw! {
    RawLimits {
        http_max_blocking_queries: i64,
        http_max_conns: i64,
        http_max_conns_per_client: i64,
        http_max_request_body_size: i64,
        https_handshake_timeout: String,
        kv_max_value_size: i64,
        request_limits: RawRequestLimits,
        rpc_client_timeout: String,
        rpc_handshake_timeout: String,
        rpc_max_burst: i64,
        rpc_max_blocking_queries_per_agent: i64,
        rpc_max_calls: i64,
        rpc_max_conns_per_client: i64,
        rpc_rate: f64,
        source_limits: RawRequestLimits,
        txn_max_req_len: i64,
    }
}
raw! {
    /// `limits.request_limits` and `limits.source_limits`; rates are requests per second.
    RawRequestLimits { mode: String, read_rate: f64, write_rate: f64 }
}
raw! {
    RawLogStore { backend: String, wal: RawWal }
}
raw! {
    RawWal { segment_size_mb: i64 }
}
raw! {
    RawPerformance { lease_reads: bool, leave_drain_time: String, raft_multiplier: i64, rpc_hold_timeout: String }
}
raw! {
    /// Port numbers; −1 and 0 disable a listener.
    RawPorts {
        dns: i64, grpc: i64, grpc_tls: i64, http: i64, https: i64, metrics: i64, serf_lan: i64, serf_wan: i64, server: i64,
        sidecar_max_port: i64, sidecar_min_port: i64,
    }
}
raw! {
    RawTelemetry {
        disable_hostname: bool,
        dogstatsd_addr: String,
        dogstatsd_tags: Vec<String>,
        filter_default: bool,
        metrics_prefix: String,
        prefix_filter: Vec<String>,
        prometheus_retention_time: String,
        statsd_address: String,
        statsite_address: String,
    }
}
raw! {
    RawAutoConfig {
        authorization: RawAuthorization,
        enabled: bool,
        intro_token: String,
        intro_token_file: String,
        server_addresses: Vec<String>,
    }
}
raw! {
    RawAuthorization { enabled: bool }
}
raw! {
    RawAutoEncrypt { allow_tls: bool, dns_san: Vec<String>, ip_san: Vec<String>, tls: bool }
}
raw! {
    RawPeering { enabled: bool }
}
raw! {
    RawTls { defaults: RawTlsOptions, grpc: RawTlsOptions, https: RawTlsOptions, internal_rpc: RawTlsOptions }
}
raw! {
    /// One block of `tls`, such as `tls.https`.
    RawTlsOptions {
        ca_file: String,
        ca_path: String,
        cert_file: String,
        key_file: String,
        tls_cipher_suites: String,
        tls_min_version: String,
        use_auto_cert: bool,
        verify_incoming: bool,
        verify_outgoing: bool,
        verify_server_hostname: bool,
    }
}
raw! {
    RawJoinTokens { cert_file: String, certificate_ttl: String, key_file: String }
}
raw! {
    RawUi {
        content_path: String,
        dashboard_url_templates: BTreeMap<String, String>,
        dir: String,
        enabled: bool,
    }
}
raw! {
    RawLocality { region: String, zone: String }
}
raw! {
    RawProxy { in_process: bool, socket: String, user: String }
}
raw! {
    RawDocker {
        acme_ca_file: String, acme_directory: String, acme_email: String, capture_socket: String, enabled: bool, namespaces: bool,
        service_scope: String, socket: String, token: String
    }
}
raw! {
    RawKubernetes { cluster: String, token: String }
}
raw! {
    RawUnixSockets { group: String, mode: String, user: String }
}

raw! {
    RawConfigEntries {
        bootstrap: Vec<Value>,
    }
}

raw! {
    RawViews {
        first_wait: String,
        idle_ttl: String,
        max: i64,
        max_bytes: i64,
        missing_idle_ttl: String,
        server_agents: i64,
        server_begins_burst: i64,
        server_begins_per_second: i64,
        server_max: i64,
        server_per_agent: i64,
    }
}
