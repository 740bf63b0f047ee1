//! The HTTP API, version 1.
//!
//! This crate contains the listeners, the route table with the permissions that each route requires, and the handlers.
//! Paths, parameters, headers, status codes, error messages and JSON follow the Consul HTTP API. The crate also serves
//! the files of the web UI.
//!
//! The API stores no catalog data or registrations of its own. It reads published snapshots through
//! [`weft_cluster::Backend`] and this agent's registrations through [`weft_local::LocalState`].
//!
//! Requests arrive in `transport/`. `router.rs` builds the axum router from `table.rs` and dispatches each request to
//! its handler (ADR 30). A client agent forwards requests to a server unless the path begins with `/v1/agent/` or
//! `/v1/event/`. Requests under `/v1/agent/explain/` are always forwarded. A client agent also serves
//! `/v1/openapi.json`, and the `?cached` reads that a view can answer. Paths under the web UI's content path are served
//! by `web_ui.rs`.
//!
//! To add an endpoint:
//!
//! 1. Write the handler in the matching module under `endpoints/`. If the required permissions depend on names in the
//!    body or the state, check them in the handler (`ApiCall::guard`). List the fields of a JSON body in
//!    `request/body/schemas/`, and add a sample to `tests/e2e/agent/body_mutations/samples.rs`.
//! 2. Add the route to `table.rs`, with the required permission, the query parameters and a summary.
//! 3. Add test cases to `tests/`. These tests call the API over real HTTP.
//! 4. If Consul has no such endpoint, add the endpoint to `tests/python/docs/consul-endpoints.txt` as `own`. Run
//!    `python3 -m tests.python.docs.generate` to regenerate the API reference from the table. Describe new reason ids
//!    on the errors page of the reference.
//!
//! # Blocking queries
//!
//! A handler passes its query to `blocking::read` as a closure. `BlockingWait::run` runs the closure on the newest
//! state, while `ReadTrace` records the topics that the result depends on. If the result is not newer than the client's
//! index, `WatchHub::watch` registers these topics and the closure runs again, so that no change is missed. Only then
//! does the query sleep. After each wake-up, `ApiCall::renew_permissions` resolves the token again.
//!
//! # Entry points
//!
//! * Namespaces: `RequestedNamespace` is the namespace of a request. `AclRequestBody` and `narrowing_fields` reject
//!   body fields that would otherwise be dropped.
//! * Overload: `ReadBacklog` decides when `deferred_connection` leaves new connections unread, and `WriteQueue` queues
//!   writes.
//! * Other datacenters: `HttpApi::forward_to_datacenter` forwards requests with `dc`. In a secondary datacenter,
//!   `forward_to_primary` forwards changes to shared data, and `PrimaryRevocation` forwards revocations.
//! * Migration from Consul: `ConsulData` defines the data that Consul owns, and `MigrationRequest` forwards requests
//!   for that data.

mod api;
mod auth;
mod config;
mod endpoints;
#[cfg(any(test, fuzzing))]
#[path = "../../../tests/fuzz/checks/api.rs"]
pub mod fuzz_checks;
mod metrics;
mod migration;
mod overload;
mod request;
mod route;
mod route_permissions;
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

/// Returns all routes, for generating the reference documentation.
pub fn routes() -> impl Iterator<Item = &'static ApiRoute> {
    table::routes()
}
