//! Health checks, with one module per check type plus shared helpers.
//!
//! [`runner`] schedules the checks and limits their concurrency. Applying thresholds, storing statuses and writing to
//! the catalog happen outside this module.
//!
//! See the Consul docs, "Health check configuration reference".

mod address_guard;
pub(crate) mod alias;
pub(crate) mod connector;
mod dial;
pub(crate) mod docker;
pub(crate) mod grpc;
pub(crate) mod h2ping;
pub(crate) mod http;
mod http_url;
pub(crate) mod os_service;
pub(crate) mod output;
mod output_tail;
pub(crate) mod process;
pub(crate) mod registry;
pub(crate) mod run_result;
pub(crate) mod runner;
pub(crate) mod script;
pub(crate) mod tcp;
mod tls;
pub(crate) mod udp;
mod windows_service;
