//! Commands that call an agent over its HTTP API or work on files, with one module per command.
//!
//! A command prints its data in the format that `-o` selects ([`OutputFormat`](output::OutputFormat)) and returns a
//! [`CliResult`]. The binary passes an error to [`CliFailure::report`], which prints it in the same format and returns
//! the exit code. [`CliExit`] lists the codes; [`client`] chooses one by the status of the agent's response.
//! `weft agent` has exit codes of its own, in `weft_agent::run`.
//!
//! This crate does not run an agent, a server or a proxy, and depends on no crate that does. The binary has these
//! commands and the tree of all commands.
//! Source: Consul docs, "Consul commands (CLI)".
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
mod config_list;
mod config_plan;
mod config_selector;
mod config_txn;
pub mod containers;
pub mod debug;
pub mod edges;
pub mod event;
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
mod kv_file;
mod kv_names;
pub mod leave;
pub mod lock;
pub mod login;
pub mod machine;
pub mod maint;
pub mod members;
pub mod migrate;
pub mod monitor;
pub mod namespace;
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
pub mod redirect;
pub mod reload;
mod request_tap;
pub mod revoke;
pub mod rtt;
pub mod run;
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
mod traffic_rates;
mod upgrade;
pub mod validate;
pub mod views;
pub mod watch;
mod yaml;

use std::pin::{Pin, pin};

use client::{AgentHttpClient, ClientArgs};
use failure::{CliExit, CliFailure, CliResult};

/// weft's own version.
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

/// Prevents a result that ACLs have emptied from looking like an empty cluster.
fn explain_empty_result(client: &AgentHttpClient, result: &CliResult) {
    let is_relevant = match result {
        Ok(()) => true,
        // With `-o json`, programs parse standard error after a failure.
        Err(failure) => {
            client.format() == output::OutputFormat::Table
                && (failure.has_exit(CliExit::NotFound) || failure.has_exit(CliExit::Negative))
        }
    };
    if let Some(explanation) = client.empty_result_explanation().filter(|_| is_relevant) {
        output::note!("note: {explanation}");
    }
}

/// Not generic, so that the runtime is compiled once and not for each command.
fn block_on(work: Pin<&mut dyn Future<Output = CliResult>>) -> CliResult {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliFailure::new(CliExit::Internal, format!("cannot start: {error}")))?
        .block_on(work)
}

/// Checks that a name in an API path is not empty. The client escapes it.
pub fn require_path_segment(text: &str) -> Result<&str, CliFailure> {
    if text.is_empty() {
        Err(CliFailure::usage("a name must not be empty"))
    } else {
        Ok(text)
    }
}
