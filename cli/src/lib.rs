//! CLI commands that call an agent's HTTP API or operate on local files, with one module per command.
//!
//! A command prints its data in the format that `-o` selects ([`OutputFormat`](output::OutputFormat)) and returns a
//! [`CliResult`]. The binary passes an error to [`output::report_failure`], which prints it in the same format and
//! returns the exit code. [`CliExit`] lists the exit codes, and [`client`] maps response statuses to them. `weft agent`
//! defines separate exit codes in `weft_agent::run`.
//!
//! This crate does not run an agent, a server or a proxy, and does not depend on the crates that implement them. The
//! commands that run them, and the top-level command tree, are defined in the binary.
//!
//! See "Consul commands (CLI)" in Consul's documentation.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod absent_objects;
pub mod acl;
pub mod acme;
pub mod agent_config;
pub mod apply;
pub mod argv;
pub mod audit;
pub mod ca;
pub mod canary;
pub mod catalog;
mod catalog_names;
pub mod changes;
pub mod child;
pub mod client;
pub mod config;
mod config_chain;
mod config_delete;
mod config_entry;
mod config_field;
mod config_history;
mod config_list;
mod config_plan;
mod config_selector;
mod config_set;
mod config_txn;
pub mod containers;
pub mod debug;
pub mod edges;
mod empty_lists;
pub mod event;
pub mod evidence;
pub mod explain;
pub mod expose;
pub mod failure;
pub mod force_leave;
mod hcl_text;
pub mod info;
pub mod init;
pub mod input;
pub mod intention;
mod inventory;
pub mod join;
pub mod join_token;
pub mod keygen;
pub mod keyring;
pub mod kv;
mod kv_changes;
mod kv_file;
mod kv_history;
mod kv_names;
mod kv_pages;
mod kv_ttl;
pub mod leave;
mod local_time;
pub mod lock;
pub mod login;
pub mod machine;
pub mod maint;
pub mod members;
pub mod migrate;
pub mod monitor;
pub mod namespace;
mod namespace_lookup;
pub mod nodes;
mod object_file;
mod observation;
pub mod operator;
pub mod output;
mod peered_services;
pub mod peering;
mod plan_text;
pub mod progress;
pub mod proxy_list;
mod proxy_wait;
pub mod query;
pub mod redirect;
pub mod reload;
mod request_tap;
pub mod revoke;
pub mod rtt;
pub mod run;
pub mod service;
mod service_list;
pub mod service_names;
pub mod services;
pub mod session;
pub mod setup;
pub mod status;
mod stored_record;
pub mod tap;
pub mod tls;
mod tls_ca;
mod traffic_history;
mod traffic_rates;
mod upgrade;
pub mod validate;
mod versions;
pub mod views;
pub mod watch;
mod yaml;

use std::pin::{Pin, pin};

use client::{AgentHttpClient, ClientArgs};
use failure::{CliExit, CliFailure, CliResult};

/// The version of weft.
pub const WEFT_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Runs a command that calls an agent, on a single-threaded runtime.
pub fn with_client<F>(args: &ClientArgs, work: impl FnOnce(AgentHttpClient) -> F) -> CliResult
where
    F: Future<Output = CliResult>,
{
    let client = AgentHttpClient::new(args)?;
    let result = block_on(pin!(work(client.clone())));
    explain_empty_result(&client, &result);
    result
}

/// Prints a note if the result may be empty because of ACLs, so that it is not mistaken for an empty cluster.
fn explain_empty_result(client: &AgentHttpClient, result: &CliResult) {
    let is_relevant = match result {
        Ok(()) => true,
        // Skip the note for failures with `-o json`, because programs then parse standard error as JSON.
        Err(failure) => {
            client.format() == output::OutputFormat::Table
                && (failure.has_exit(CliExit::NotFound) || failure.has_exit(CliExit::Negative))
        }
    };
    if let Some(explanation) = client.empty_result_explanation().filter(|_| is_relevant) {
        output::note!("note: {explanation}");
    }
}

/// Runs `work` on a new single-threaded runtime. This function is not generic, so that the runtime code is compiled
/// only once instead of once per command.
fn block_on(work: Pin<&mut dyn Future<Output = CliResult>>) -> CliResult {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliFailure::new(CliExit::Internal, format!("cannot start: {error}")))?
        .block_on(work)
}

/// Checks that a name used in an API path is not empty. Escaping is left to the client.
pub fn require_path_segment(text: &str) -> Result<&str, CliFailure> {
    if text.is_empty() {
        Err(CliFailure::usage("a name must not be empty"))
    } else {
        Ok(text)
    }
}
