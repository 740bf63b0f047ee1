//! Handles Consul's settings for automatic certificates (`auto_config` and `auto_encrypt`), and the `telemetry`
//! section.
//!
//! `auto_config` is translated to weft's join tokens.

use std::net::IpAddr;
use std::path::Path;

use super::values::ConfigBuilder;
use crate::problem::ProblemCode;
use crate::raw::{RawAutoConfig, RawAutoEncrypt, RawTelemetry};
use crate::runtime::{AutoEncryptRole, NetworkConfig, TelemetryConfig, TlsConfig};

const MAKE_TOKEN: &str = "create a join token for this node with: weft join-token create";

impl ConfigBuilder<'_> {
    /// Translates `auto_config`. The intro token becomes the join token, and the server addresses are appended to
    /// `retry_join`.
    pub(super) fn auto_config(
        &mut self,
        raw: RawAutoConfig,
        server: bool,
        token: &mut Option<String>,
        token_file: &mut Option<String>,
        retry_join: &mut Vec<String>,
    ) {
        if raw
            .authorization
            .is_some_and(|one| one.enabled == Some(true))
        {
            let message = "auto_config.authorization is not supported: weft's servers accept join tokens instead of JWTs";
            let hint = "remove the block, set join_tokens.cert_file and key_file (`weft init` creates both), and give each client agent the result of `weft join-token create` as its intro_token";
            self.problem(
                ProblemCode::Unsupported,
                "auto_config.authorization",
                message,
                Some(hint),
            );
        }
        if raw.enabled != Some(true) {
            return;
        }
        if server {
            let message = "auto_config.enabled is for client agents, not for servers";
            self.problem(ProblemCode::Conflict, "auto_config.enabled", message, None);
            return;
        }
        let given = |text: Option<String>| text.filter(|text| !text.is_empty());
        let intro = given(raw.intro_token);
        let intro_file = given(raw.intro_token_file);
        if intro.as_ref().is_some_and(|token| token.starts_with("eyJ")) {
            let message = "auto_config.intro_token is a JWT; this version accepts only join tokens";
            self.problem(
                ProblemCode::Unsupported,
                "auto_config.intro_token",
                message,
                Some(MAKE_TOKEN),
            );
            return;
        }
        if intro.is_none() && intro_file.is_none() && token.is_none() && token_file.is_none() {
            let message = "auto_config.enabled needs intro_token or intro_token_file";
            self.problem(
                ProblemCode::Conflict,
                "auto_config.enabled",
                message,
                Some(MAKE_TOKEN),
            );
            return;
        }
        if (intro.is_some() || intro_file.is_some()) && (token.is_some() || token_file.is_some()) {
            let message =
                "the token of auto_config cannot be combined with join_token or join_token_file";
            self.problem(
                ProblemCode::Conflict,
                "auto_config",
                message,
                Some("keep one"),
            );
            return;
        }
        if intro.is_some() || intro_file.is_some() {
            *token = intro;
            *token_file = intro_file;
        }
        // Strip the port, because it is the server's RPC port and joining uses the gossip port.
        let host = |address: String| match address.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') && port.parse::<u16>().is_ok() => {
                host.to_owned()
            }
            _ => address,
        };
        let servers = raw.server_addresses.unwrap_or_default();
        retry_join.extend(servers.into_iter().map(host));
    }

    /// Applies the `auto_encrypt` settings. They are ignored on a client agent that already has a certificate.
    pub(super) fn auto_encrypt(&mut self, raw: RawAutoEncrypt, server: bool, tls: &mut TlsConfig) {
        if raw.tls == Some(true) && server {
            let message = "auto_encrypt.tls is for client agents, not for servers";
            self.problem(ProblemCode::Conflict, "auto_encrypt.tls", message, None);
        } else if raw.allow_tls == Some(true) && !server {
            let message = "auto_encrypt.allow_tls is for servers";
            self.problem(
                ProblemCode::Conflict,
                "auto_encrypt.allow_tls",
                message,
                None,
            );
        } else if raw.allow_tls == Some(true) {
            tls.auto_encrypt = AutoEncryptRole::Server;
        } else if raw.tls == Some(true) && !tls.internal_rpc.has_certificate() {
            // A client agent has no server port, so it does not verify incoming connections. It must verify outgoing
            // connections, so that its token is sent only to real servers.
            tls.internal_rpc.verify_incoming = false;
            tls.internal_rpc.verify_outgoing = true;
            let mut names = raw.dns_san.unwrap_or_default();
            for address in raw.ip_san.unwrap_or_default() {
                match address.parse::<IpAddr>() {
                    Ok(_) => names.push(address),
                    Err(_) => {
                        let message = format!(
                            "auto_encrypt.ip_san {address:?} is not an IP address, and is ignored"
                        );
                        self.problem(ProblemCode::Advice, "auto_encrypt.ip_san", message, None);
                    }
                }
            }
            tls.auto_encrypt = AutoEncryptRole::Client { names, files: None };
        }
    }

    /// Configures the HTTPS and gRPC listeners to use the `auto_encrypt` certificate if they have no certificate.
    /// `for_grpc` is false if `tls.grpc.use_auto_cert` is disabled.
    pub(super) fn use_automatic_certificate(
        tls: &mut TlsConfig,
        network: &NetworkConfig,
        data_dir: Option<&Path>,
        for_grpc: bool,
    ) {
        let AutoEncryptRole::Client { files, .. } = &mut tls.auto_encrypt else {
            return;
        };
        let ports = [
            (&mut tls.https, !network.https.is_empty()),
            (&mut tls.grpc, for_grpc && !network.grpc_tls.is_empty()),
        ];
        for (options, is_on) in ports
            .into_iter()
            .filter(|(options, _)| !options.has_certificate())
        {
            let Some(directory) = data_dir
                .filter(|_| is_on)
                .map(|dir| dir.join("auto-encrypt"))
            else {
                options.verify_incoming = false;
                continue;
            };
            let (certificate, key) =
                files.insert((directory.join("agent.pem"), directory.join("agent-key.pem")));
            options.cert_file = Some(certificate.clone());
            options.key_file = Some(key.clone());
        }
    }

    pub(super) fn telemetry(&mut self, raw: RawTelemetry) -> TelemetryConfig {
        let mut filter = Vec::new();
        for rule in raw.prefix_filter.unwrap_or_default() {
            match rule.split_at_checked(1) {
                Some((sign @ ("+" | "-"), name)) if !name.is_empty() => {
                    filter.push((name.to_owned(), sign == "+"));
                }
                _ => {
                    let message =
                        format!("telemetry.prefix_filter {rule:?} must begin with \"+\" or \"-\"");
                    self.problem(
                        ProblemCode::BadValue,
                        "telemetry.prefix_filter",
                        message,
                        None,
                    );
                }
            }
        }
        let hidden = raw.disable_hostname == Some(true);
        let prefix = raw.metrics_prefix.filter(|prefix| !prefix.is_empty());
        TelemetryConfig {
            statsd: self.receiver("telemetry.statsd_address", raw.statsd_address, false),
            statsite: self.receiver("telemetry.statsite_address", raw.statsite_address, false),
            dogstatsd: self.receiver("telemetry.dogstatsd_addr", raw.dogstatsd_addr, true),
            dogstatsd_tags: raw.dogstatsd_tags.unwrap_or_default(),
            host: (!hidden).then(|| self.machine.host_name.clone()),
            prefix: prefix.unwrap_or_else(|| "consul".into()),
            filter,
            filter_default: raw.filter_default.unwrap_or(true),
        }
    }

    fn receiver(&mut self, key: &str, given: Option<String>, unix: bool) -> Option<String> {
        let address = given.filter(|address| !address.is_empty())?;
        let is_unix = unix && address.starts_with("unix:///");
        let port = address
            .rsplit_once(':')
            .map(|(_, port)| port.parse::<u16>());
        if !is_unix && !matches!(port, Some(Ok(1..))) {
            let message = format!("{key} {address:?} is not an address such as 127.0.0.1:8125");
            self.problem(ProblemCode::BadValue, key, message, None);
        }
        Some(address)
    }
}
