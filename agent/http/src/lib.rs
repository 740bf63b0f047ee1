//! The HTTP API, version 1.
//!
//! Requests arrive in `serve.rs`. `router.rs` makes axum's router of `table.rs` and leads each request to its handler
//! (ADR 30). On a client agent it forwards requests to a server, unless the path begins with `/v1/agent/` or
//! `/v1/event/`; explanations (`/v1/agent/explain/`) are forwarded, too. Paths below the content path of the web UI get
//! its files (`web_ui.rs`).
//!
//! To add an endpoint:
//!
//! 1. Write its handler in the module of its paths. If it needs permissions on names from the body or the state, the
//!    handler checks them (`ApiCall::guard`).
//! 2. Add it to `table.rs`, with the required permission, its parameters and a summary.
//! 3. Add cases to `tests/`, which call the API over real HTTP.
//! 4. If Consul has no such endpoint, add it to `tests/python/docs/consul-endpoints.txt` as `own`. Run
//!    `python3 -m tests.python.docs.generate`, which writes the reference from the table. Describe new reason ids in the reference's
//!    page of errors.
//!
//! Owns: the listeners, the table of routes with the permissions that each requires, and the responses: Consul's paths,
//! parameters, headers, statuses, texts and JSON. It also serves the files of the web UI.
//! Never: keeps state, except a cache of rendered bodies. It reads published snapshots through
//! [`weft_cluster::Backend`] and this agent's registrations through [`weft_local::LocalState`].
//! Source: Consul HTTP API.

mod acl;
mod acme;
mod agent;
mod agent_check;
mod agent_service;
mod api;
mod audit;
mod authorization;
mod autopilot;
mod blocking;
mod body_timeout;
mod cache;
mod cached_reads;
mod call;
mod canary;
mod catalog;
mod catalog_permissions;
mod chain_routes;
mod clean_path;
mod config;
mod config_entry;
mod config_plan;
mod connect_ca;
mod consul_metrics;
mod coordinate;
mod datacenters;
mod decision_path;
mod deferred_connection;
mod denial;
mod disconnect_watch;
mod discovery_chain;
mod edges;
mod error;
mod event;
mod explain;
#[cfg(any(test, fuzzing))]
#[path = "../../../fuzz/checks/api.rs"]
pub mod fuzz_checks;
mod head_timeout;
mod health;
mod host;
mod host_access;
mod intention;
mod internal_ui;
mod join_token;
mod keyring;
mod kv;
mod listener;
mod merge_central_config;
mod metric_mapping;
mod metric_sample;
mod metrics;
mod monitor;
mod observation;
mod observation_period;
mod openapi;
mod operator;
mod options;
mod parameters;
mod peered_services;
mod peering;
mod permission_check;
mod prepared_query;
mod primary_datacenter;
mod process_metrics;
mod proxies;
mod proxy_wait;
mod push;
mod quantiles;
mod query;
mod rates;
mod read_backlog;
mod relay;
mod replicated_rows;
mod reply;
mod request_checks;
mod request_token;
mod response_memory;
mod revoke;
mod route;
mod routed_handler;
mod router;
mod row_scope;
mod rows;
mod secret_masking;
mod serve;
mod service_links;
mod service_topology;
mod session;
mod snapshot;
mod status;
mod table;
mod telemetry;
#[cfg(any(test, fuzzing))]
mod test_doubles;
#[cfg(test)]
mod tests;
mod txn;
mod views_endpoint;
mod waiting;
mod web_page;
mod web_ui;
mod write_queue;

pub use config::AgentPlaces;
pub use config::{
    AgentInfo, HttpApiConfig, HttpDependencies, HttpLimits, ListenAddress, LogLines,
    LogStreamLevel, ProcessControl, PushConfig, TlsSource, UiSettings,
};
pub use consul_metrics::ConsulMetricNaming;
pub use query::percent_encode;
pub use rates::{HttpRateLimits, RateLimit};
pub use route::{ApiRoute, RequiredPermission};
pub use serve::{HttpServer, HttpStartError, InProcessApi};

/// All routes, for the reference documentation.
pub fn routes() -> impl Iterator<Item = &'static ApiRoute> {
    table::routes()
}
