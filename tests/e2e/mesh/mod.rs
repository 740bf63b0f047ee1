//! Service-to-service tests: proxies, certificates and intentions.

mod agentless;
mod apply;
mod bad_input;
mod calls;
mod canary;
mod certificates;
mod diagnosis;
mod drain;
mod envoy;
mod intentions;
mod jwt;
mod machines;
mod name_suggestions;
mod named_ports;
mod proxy_process;
mod requests;
mod rotation;
mod warming;
