//! Diagnostic checks for an agent, its servers and its mesh, with suggested remedies.
//!
//! A [`DiagnosticCheck`] evaluates facts, which are responses from the agent's API and results of tests on its host.
//! The check reads them from `CheckFacts`, which records any missing facts. [`run_checks`] fetches the missing facts
//! and evaluates the check again, so that only necessary requests are sent.
//!
//! Responses are decoded into the types of [`weft_api`]. A check that depends on a malformed response never passes.
//!
//! To add a check, add it to its group's list and add a fault that it must detect to `tests`.
//!
//! Checks are read-only and print nothing. The results are presented by `weft check`, the agent's reports and the web
//! UI.
#![forbid(unsafe_code)]

mod access;
mod agent;
mod certificates;
mod containers;
mod diagnostic_check;
mod dns;
mod entries;
mod facts;
mod gossip;
mod groups;
mod known_services;
mod local_test;
mod locks;
mod members;
mod mesh;
mod mesh_proxies;
mod metrics;
mod namespaces;
mod other_agents;
mod own_tokens;
mod paths;
mod run;
mod servers;
mod services;
mod settings_without_effect;
mod snapshot_status;
mod snapshots;
mod source;
#[cfg(test)]
mod tests;
mod text;
mod traffic;
mod verdict;
mod views;

pub use agent::ANSWERS as AGENT_ANSWERS;
pub use diagnostic_check::{CheckGroupReport, CheckOutcome, DiagnosticCheck};
pub use gossip::clock_finding;
pub use groups::{CheckDescription, check_descriptions};
pub use local_test::{DnsResponse, query_dns};
pub use metrics::history::{
    CounterHistory, CounterTotals, REFUSED_GOSSIP, SAMPLE_INTERVAL, START_PERIOD,
};
pub use run::{FindingScope, findings, run_checks};
pub use settings_without_effect::settings_without_effect;
pub use snapshot_status::SnapshotRunStatus;
pub use source::FactSource;
pub use verdict::{CheckProblem, CheckResult, CheckVerdict, NodeFinding, pass_if_empty};
pub use weft_api::agent::history::{AgentHistory, CounterSeries, MachineAddresses};
