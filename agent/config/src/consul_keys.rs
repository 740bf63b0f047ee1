//! Tests that weft recognizes every key that Consul accepts in an agent configuration file.
//!
//! The list is based on Consul's "Agent configuration reference", plus deprecated names that Consul still reads.

use super::schema::{self, ValueKind};

/// Consul's configuration keys, with nested keys in parentheses. Keys inside sections that weft does not parse are
/// omitted.
const KEYS: &str = "
acl(default_policy down_policy enable_key_list_policy enable_token_persistence enable_token_replication enabled
    msp_disable_bootstrap policy_ttl role_ttl token_ttl
    tokens(agent agent_master agent_recovery config_file_service_registration default dns initial_management
        managed_service_provider master replication))
acl_agent_master_token acl_agent_token acl_datacenter acl_default_policy acl_down_policy acl_enable_key_list_policy
acl_master_token acl_replication_token acl_token acl_ttl
addresses(dns grpc grpc_tls http https)
advertise_addr advertise_addr_ipv4 advertise_addr_ipv6 advertise_addr_wan advertise_addr_wan_ipv4
advertise_addr_wan_ipv6 advertise_reconnect_timeout alt_domain audit
auto_config(authorization(enabled static) dns_sans enabled intro_token intro_token_file ip_sans server_addresses)
auto_encrypt(allow_tls dns_san ip_san tls) auto_reload_config
autopilot(cleanup_dead_servers disable_upgrade_migration last_contact_threshold max_trailing_logs min_quorum
    redundancy_zone_tag server_stabilization_time upgrade_version_tag)
bind_addr bootstrap bootstrap_expect ca_file ca_path cache(entry_fetch_max_burst entry_fetch_rate) cert_file
check checks check_output_max_size check_update_interval client_addr cloud config_entries(bootstrap)
connect(ca_config ca_provider enable_mesh_gateway_wan_federation enabled)
data_dir datacenter default_intention_policy default_query_time disable_anonymous_signature disable_coordinates
disable_host_node_id disable_http_unprintable_char_filter disable_keyring_file disable_remote_exec
disable_update_check discard_check_output discovery_max_stale
dns_config(a_record_limit allow_stale cache_max_age disable_compression enable_additional_node_meta_txt
    enable_truncate max_stale node_ttl only_passing prefer_namespace recursor_strategy recursor_timeout service_ttl
    soa(expire min_ttl refresh retry) udp_answer_limit use_cache)
domain enable_acl_replication enable_agent_tls_for_checks enable_central_service_config enable_debug
enable_local_script_checks enable_script_checks enable_syslog encrypt encrypt_verify_incoming
encrypt_verify_outgoing experiments
gossip_lan(gossip_interval gossip_nodes probe_interval probe_timeout retransmit_mult suspicion_mult)
gossip_wan(gossip_interval gossip_nodes probe_interval probe_timeout retransmit_mult suspicion_mult)
http_config(allow_write_http_from block_endpoints max_header_bytes response_headers use_cache)
key_file leave_on_terminate license_path
limits(http_max_conns_per_client https_handshake_timeout kv_max_value_size
    request_limits(mode read_rate write_rate) rpc_client_timeout rpc_handshake_timeout rpc_max_burst
    rpc_max_conns_per_client rpc_rate txn_max_req_len)
locality(region zone) log_file log_json log_level log_rotate_bytes log_rotate_duration log_rotate_max_files
log_sublevels max_query_time node_id node_meta node_name non_voting_server partition peering(enabled)
performance(enable_xds_load_balancing grpc_keepalive_interval grpc_keepalive_timeout leave_drain_time
    raft_multiplier rpc_hold_timeout)
pid_file
ports(dns expose_max_port expose_min_port grpc grpc_tls http https proxy_max_port proxy_min_port serf_lan serf_wan
    server sidecar_max_port sidecar_min_port)
primary_datacenter primary_gateways primary_gateways_interval protocol raft_boltdb
raft_logstore(backend boltdb disable_log_cache verification wal(segment_size_mb))
raft_prevote_disabled raft_protocol raft_snapshot_interval raft_snapshot_threshold raft_trailing_logs read_replica
reap reconnect_timeout reconnect_timeout_wan recursors rejoin_after_leave reporting retry_interval
retry_interval_wan retry_join retry_join_wan retry_max retry_max_wan rpc(enable_streaming) segment segments
serf_lan serf_lan_allowed_cidrs serf_wan serf_wan_allowed_cidrs server server_name server_rejoin_age_max
service(address check checks connect(native sidecar_service(port proxy)) enable_tag_override id kind locality meta
    name namespace partition port ports
    proxy(config destination_service_id destination_service_name expose(checks paths) local_service_address
        local_service_port local_service_socket_path mesh_gateway(mode) mode
        transparent_proxy(dialed_directly outbound_listener_port)
        upstreams(config datacenter destination_name destination_namespace destination_partition destination_peer
            destination_type local_bind_address local_bind_port local_bind_socket_mode local_bind_socket_path
            mesh_gateway))
    socket_path tagged_addresses tags token weights(passing warning))
services session_ttl_min skip_leave_on_interrupt snapshot_agent start_join start_join_wan syslog_facility
tagged_addresses
telemetry(certificate(cache_duration critical_threshold_days enabled exclude_auto_renewable info_threshold_days
        warning_threshold_days)
    circonus_api_app circonus_api_token circonus_api_url circonus_broker_id circonus_broker_select_tag
    circonus_check_display_name circonus_check_force_metric_activation circonus_check_id circonus_check_instance_id
    circonus_check_search_tag circonus_check_tags circonus_submission_interval circonus_submission_url
    disable_hostname disable_per_tenancy_usage_metrics dogstatsd_addr dogstatsd_tags enable_host_metrics
    filter_default metrics_prefix prefix_filter prometheus_retention_time retry_failed_connection statsd_address
    statsite_address)
tls(defaults(ca_file ca_path cert_file key_file tls_cipher_suites tls_min_version verify_incoming verify_outgoing)
    grpc(use_auto_cert) https(verify_incoming) internal_rpc(verify_server_hostname))
tls_cipher_suites tls_min_version tls_prefer_server_cipher_suites translate_wan_addrs ui
ui_config(content_path dashboard_url_templates dir enabled metrics_provider metrics_provider_files
    metrics_provider_options_json metrics_proxy(add_headers base_url path_allowlist))
ui_content_path ui_dir unix_sockets(group mode user) use_streaming_backend verify_incoming verify_incoming_https
verify_incoming_rpc verify_outgoing verify_server_hostname
watches(args datacenter handler handler_type http_handler_config key name passingonly prefix service state tag token type)
xds(update_max_per_second)
";

/// Returns the dotted paths of all keys. Each section precedes its nested keys.
fn paths() -> Vec<String> {
    let spaced = KEYS.replace('(', " ( ").replace(')', " ) ");
    let mut out = Vec::new();
    let mut open = Vec::new();
    let mut last = "";
    for word in spaced.split_whitespace() {
        match word {
            "(" => open.push(last),
            ")" => drop(open.pop()),
            key => {
                out.push([&open[..], &[key][..]].concat().join("."));
                last = key;
            }
        }
    }
    out
}

#[test]
fn schema_contains_every_consul_config_key() {
    let paths = paths();
    assert!(paths.len() > 300, "only {} keys were read", paths.len());
    let unknown: Vec<&String> = paths
        .iter()
        .filter(|path| schema::lookup(path).is_none())
        .collect();
    assert!(unknown.is_empty(), "{unknown:?}");
    let section = schema::lookup("telemetry.certificate").map(|key| key.kind);
    assert!(matches!(section, Some(ValueKind::Section(_))));
}
