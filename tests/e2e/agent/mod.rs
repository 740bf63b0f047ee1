//! One agent: configuration, checks, DNS, views, watches, commands.

mod bad_input;
mod bad_starts;
mod check;
mod checks;
mod cli;
mod client_agents;
mod cloud_join;
mod config_entries;
mod consul_settings;
mod consul_tools;
mod debug_bundle;
mod dns;
mod dns_addresses;
mod dns_malformed;
mod early_signals;
mod limits;
mod prepared_queries;
mod reload;
mod restart;
mod service_manager;
mod settings;
mod telemetry;
mod trouble;
mod views;
mod watches;
