//! Schema of service, check and watch definitions: [`SERVICE`], [`CHECK`] and [`WATCH`].
//!
//! See "Services configuration reference", "Health check configuration reference" and "Watches" in the Consul docs.

use super::schema_key::ValueKind::{
    Any, Bool, Definition, Definitions, Duration, Int, Text, TextList, TextMap,
};
use super::schema_key::{SchemaKey, key, silent};

/// Keys of a service definition (Consul docs, "Services configuration reference").
///
/// A `static` instead of a `const`, because it refers to itself: `connect.sidecar_service` is a service definition,
/// too.
pub(crate) static SERVICE: [SchemaKey; 21] = [
    key("id", Text),
    key("name", Text),
    key("address", Text),
    key("check", Definition(CHECK)),
    key("checks", Definitions(CHECK)),
    key(
        "connect",
        Definition(&[
            key("native", Bool),
            key("sidecar_service", Definition(&SERVICE)),
        ]),
    ),
    key("enable_tag_override", Bool),
    key("kind", Text),
    key("locality", Any),
    key("meta", TextMap),
    key("namespace", Text),
    silent("partition", Text),
    key("port", Int),
    key("ports", Any),
    key("proxy", Definition(PROXY)),
    key("socket_path", Text),
    key("tag_checks", Definitions(TAG_CHECK)),
    key("tagged_addresses", Any),
    key("tags", TextList),
    key("token", Text),
    key(
        "weights",
        Definition(&[key("passing", Int), key("warning", Int)]),
    ),
];

/// Keys of the `proxy` block in a proxy service or in `connect.sidecar_service`.
const PROXY: &[SchemaKey] = &[
    key("access_logs", Any),
    key("config", Any),
    key("destination_service_id", Text),
    key("destination_service_name", Text),
    key("envoy_extensions", Any),
    key(
        "expose",
        Definition(&[
            key("checks", Bool),
            key("paths", Definitions(EXPOSED_PATH)),
            key("port", Int),
        ]),
    ),
    key("local_service_address", Text),
    key("local_service_port", Int),
    key("local_service_socket_path", Text),
    key("mesh_gateway", Definition(&[key("mode", Text)])),
    key("mode", Text),
    key(
        "transparent_proxy",
        Definition(&[
            key("dialed_directly", Bool),
            key("outbound_listener_port", Int),
        ]),
    ),
    key("upstreams", Definitions(UPSTREAM)),
];

const EXPOSED_PATH: &[SchemaKey] = &[
    key("listener_port", Int),
    key("local_path_port", Int),
    key("parsed_from_check", Bool),
    key("path", Text),
    key("protocol", Text),
];

const UPSTREAM: &[SchemaKey] = &[
    key("config", Any),
    key("datacenter", Text),
    key("destination_name", Text),
    key("destination_namespace", Text),
    key("destination_partition", Text),
    key("destination_peer", Text),
    key("destination_port", Text),
    key("destination_type", Text),
    key("local_bind_address", Text),
    key("local_bind_port", Int),
    key("local_bind_socket_mode", Text),
    key("local_bind_socket_path", Text),
    key("mesh_gateway", Definition(&[key("mode", Text)])),
];

/// Keys of a check definition (Consul docs, "Health check configuration reference").
pub(crate) const CHECK: &[SchemaKey] = &[
    key("id", Text),
    key("check_id", Text),
    key("name", Text),
    key("alias_node", Text),
    key("alias_service", Text),
    key("args", TextList),
    key("script_args", TextList),
    key("body", Text),
    key("deregister_critical_service_after", Duration),
    key("disable_redirects", Bool),
    key("docker_container_id", Text),
    key("expect_body", Text),
    key("expect_status", Any),
    key("failures_before_critical", Int),
    key("failures_before_warning", Int),
    key("grpc", Text),
    key("grpc_use_tls", Bool),
    key("h2ping", Text),
    key("h2ping_use_tls", Bool),
    key("header", Any),
    key("http", Text),
    key("interval", Duration),
    key("method", Text),
    key("namespace", Text),
    key("notes", Text),
    key("os_service", Text),
    key("output_max_size", Int),
    silent("partition", Text),
    key("reject_body", Text),
    // `script` is unsupported. It is listed so that it is rejected with an explanation instead of as an unknown key.
    key("script", Text),
    key("service_id", Text),
    key("shell", Text),
    key("status", Text),
    key("success_before_passing", Int),
    key("tcp", Text),
    key("tcp_use_tls", Bool),
    key("timeout", Duration),
    key("tls_server_name", Text),
    key("tls_skip_verify", Bool),
    key("token", Text),
    key("ttl", Duration),
    key("udp", Text),
    key("warn_status", Any),
];

/// Keys of a tag check: the tag, and the keys that describe how a polled check runs.
const TAG_CHECK: &[SchemaKey] = &[
    key("tag", Text),
    key("args", TextList),
    key("body", Text),
    key("disable_redirects", Bool),
    key("docker_container_id", Text),
    key("expect_body", Text),
    key("expect_status", Any),
    key("failures_before_critical", Int),
    key("grpc", Text),
    key("grpc_use_tls", Bool),
    key("h2ping", Text),
    key("h2ping_use_tls", Bool),
    key("header", Any),
    key("http", Text),
    key("interval", Duration),
    key("method", Text),
    key("os_service", Text),
    key("output_max_size", Int),
    key("reject_body", Text),
    key("success_before_passing", Int),
    key("tcp", Text),
    key("tcp_use_tls", Bool),
    key("timeout", Duration),
    key("tls_server_name", Text),
    key("tls_skip_verify", Bool),
    key("udp", Text),
    key("warn_status", Any),
];

/// Keys of a watch (Consul docs, "Watches").
pub(super) const WATCH: &[SchemaKey] = &[
    key("type", Text),
    key("key", Text),
    key("prefix", Text),
    key("service", Text),
    key("tag", TextList),
    key("passingonly", Bool),
    key("state", Text),
    key("name", Text),
    key("filter", Text),
    key("token", Text),
    key("datacenter", Text),
    key("stale", Bool),
    key("handler_type", Text),
    key("handler", Text),
    key("args", TextList),
    key(
        "http_handler_config",
        Definition(&[
            key("path", Text),
            key("method", Text),
            key("timeout", Duration),
            key("header", Any),
            key("tls_skip_verify", Bool),
        ]),
    ),
];
