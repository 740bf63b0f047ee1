//! The HTTP API, version 1.
//!
//! Requests arrive in `transport/`. `router.rs` makes axum's router of `table.rs` and leads each request to its handler
//! (ADR 30). On a client agent it forwards requests to a server, unless the path begins with `/v1/agent/` or
//! `/v1/event/`; explanations (`/v1/agent/explain/`) are forwarded, too. Paths below the content path of the web UI get
//! its files (`web_ui.rs`).
//!
//! To add an endpoint:
//!
//! 1. Write its handler in the module of its paths, below `endpoints/`. If it needs permissions on names from the body or the state, the
//!    handler checks them (`ApiCall::guard`). List the fields of a JSON body in `request/body/schemas/`, and add a sample to
//!    `tests/e2e/agent/body_mutations/samples.rs`.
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

mod api;
mod auth;
mod config;
mod endpoints;
#[cfg(any(test, fuzzing))]
#[path = "../../../fuzz/checks/api.rs"]
pub mod fuzz_checks;
mod metrics;
mod migration;
mod overload;
mod request;
mod route;
mod routed_handler;
mod router;
mod table;
#[cfg(any(test, fuzzing))]
mod test_doubles;
#[cfg(test)]
mod tests;
mod transport;
mod web_ui;

pub use config::{AgentDiagnostics, AgentPlaces};
pub use config::{
    AgentInfo, HttpApiConfig, HttpDependencies, HttpLimits, ListenAddress, LogLines,
    LogStreamLevel, ProcessControl, PushConfig, TlsSource, UiSettings,
};
pub use metrics::consul_metrics::ConsulMetricNaming;
pub use metrics::metric_sample::MetricSample;
pub use overload::rates::{HttpRateLimits, RateLimit};
pub use request::primary_revocation::PrimaryRevocation;
pub use request::query::percent_encode;
pub use route::{ApiRoute, RequiredPermission};
pub use transport::serve::{HttpServer, HttpStartError, InProcessApi};

/// All routes, for the reference documentation.
pub fn routes() -> impl Iterator<Item = &'static ApiRoute> {
    table::routes()
}
