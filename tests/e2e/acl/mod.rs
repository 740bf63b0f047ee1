//! Access control and secrets.

mod agent_tokens;
mod aws_login;
mod current_rights;
mod docker_hosts;
mod globs;
mod hidden_data;
mod login;
mod matrix;
mod planted_secrets;
mod revocation;
mod revoked_clients;
mod sealing;
mod tokens;
