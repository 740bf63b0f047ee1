//! `weft connect envoy -gateway`: registers a gateway and keeps it registered while the command runs. See
//! [`super::envoy`] for sidecars.
//!
//! The flags match Consul's. The command reports where the gateway listens, but does not run the proxy itself. The
//! agent runs a proxy for each registered gateway, unless an Envoy connects for that gateway.
//!
//! See Consul docs, "Commands: Connect Envoy".

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use serde_json::{Map, Value, json};
use weft_base::platform;
use weft_cli::child::ForwardedSignals;
use weft_cli::client::{AgentHttpClient, ClientArgs};
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::{self, note};
use weft_cli::service_names::key_of;
use weft_config::address_template;
use weft_proto::service_name::ServiceName;

use super::envoy::{self, EnvoySidecarArgs};
use super::register::{ProxyRegistrationKeeper, in_namespace_of};

/// Default port if `-address` does not specify a port, as in Consul.
const DEFAULT_PORT: u16 = 443;
/// Interval for polling the gateway's status.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Run the sidecar of a service or a gateway, until Ctrl-C
///
/// By default, the command runs weft's built-in proxy. -bootstrap prints an Envoy configuration instead, and -envoy-binary runs Envoy, except
/// for API gateways. The ports of API and ingress gateways come from their config entries, and the port of a terminating or mesh
/// gateway from -address.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft connect envoy -gateway=api -register -service edge -address 10.0.0.9:8443\n  \
                  weft connect envoy -gateway=ingress\n  \
                  weft connect envoy -gateway=terminating -register -service out -address 10.0.0.9:8443\n  \
                  weft connect envoy -gateway=mesh -register -address 10.0.0.9:8443 -wan-address 198.51.100.9:8443\n  \
                  weft connect envoy -sidecar-for web -bootstrap > envoy.json"
)]
pub(crate) struct ConnectEnvoyArgs {
    /// Kind of the gateway: api, ingress, terminating or mesh
    #[arg(long, value_name = "KIND")]
    gateway: Option<String>,
    /// Register the gateway with the agent while the command runs
    #[arg(long, requires = "gateway")]
    register: bool,
    /// Name of the gateway's service and of its config entry; default: its kind, such as api-gateway
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Address that the gateway listens on and advertises to other machines
    #[arg(long, value_name = "ADDRESS:PORT")]
    address: Option<String>,
    /// Address of the gateway for other networks
    #[arg(long, value_name = "ADDRESS:PORT", requires = "register")]
    wan_address: Option<String>,
    /// Accepted for mesh gateways, which always expose the servers to peered clusters
    #[arg(long, requires = "register")]
    expose_servers: bool,
    /// Listen at this address instead of -address; may be repeated. The port has no effect
    #[arg(long, value_name = "NAME=ADDRESS:PORT", requires = "register")]
    bind_address: Vec<String>,
    /// Deregister the gateway if the command was killed and has not run for this long
    #[arg(long, value_name = "DURATION", default_value = "6h")]
    deregister_after_critical: String,
    /// ID of a registered gateway or sidecar proxy [env: CONNECT_PROXY_ID]
    #[arg(long, value_name = "ID")]
    proxy_id: Option<String>,
    #[command(flatten)]
    sidecar: EnvoySidecarArgs,
    #[command(flatten)]
    ignored: EnvoyOnlyArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Consul flags that are accepted but ignored, and the trailing arguments that are passed to Envoy.
#[derive(clap::Args)]
#[command(next_help_heading = None)]
struct EnvoyOnlyArgs {
    #[arg(long, hide = true)]
    envoy_version: Option<String>,

    #[arg(long, hide = true)]
    prometheus_backend_port: Option<String>,
    #[arg(long, hide = true)]
    prometheus_scrape_path: Option<String>,
    #[arg(long, hide = true)]
    prometheus_ca_file: Option<String>,
    #[arg(long, hide = true)]
    prometheus_ca_path: Option<String>,
    #[arg(long, hide = true)]
    prometheus_cert_file: Option<String>,
    #[arg(long, hide = true)]
    prometheus_key_file: Option<String>,
    #[arg(long, hide = true)]
    no_central_config: bool,
    #[arg(long, hide = true)]
    omit_deprecated_tags: bool,
    #[arg(long, hide = true)]
    ignore_envoy_compatibility: bool,
    #[arg(long, hide = true)]
    enable_config_gen_logging: bool,
    #[arg(last = true, hide = true)]
    envoy_arguments: Vec<String>,
}

impl EnvoyOnlyArgs {
    /// Returns the names of the flags and arguments that were given, starting with the given flags in `others`.
    fn given(&self, others: &[(&'static str, bool)]) -> Vec<&'static str> {
        let texts = [
            ("-envoy-version", &self.envoy_version),
            ("-prometheus-backend-port", &self.prometheus_backend_port),
            ("-prometheus-scrape-path", &self.prometheus_scrape_path),
            ("-prometheus-ca-file", &self.prometheus_ca_file),
            ("-prometheus-ca-path", &self.prometheus_ca_path),
            ("-prometheus-cert-file", &self.prometheus_cert_file),
            ("-prometheus-key-file", &self.prometheus_key_file),
        ];
        let switches = [
            ("-no-central-config", self.no_central_config),
            ("-omit-deprecated-tags", self.omit_deprecated_tags),
            (
                "-ignore-envoy-compatibility",
                self.ignore_envoy_compatibility,
            ),
            ("-enable-config-gen-logging", self.enable_config_gen_logging),
            ("the arguments after --", !self.envoy_arguments.is_empty()),
        ];
        let texts = texts.into_iter().map(|(name, text)| (name, text.is_some()));
        let all = others.iter().copied().chain(texts).chain(switches);
        let given = all.filter(|(_, is_given)| *is_given);
        given.map(|(name, _)| name).collect()
    }
}

pub(crate) fn run(args: ConnectEnvoyArgs) -> CliResult {
    if args.gateway.is_none() {
        let arguments = &args.ignored.envoy_arguments;
        return envoy::run(&args.sidecar, args.proxy_id, arguments, args.client);
    }
    let kind = args.kind()?;
    if args.address.is_some() && !args.register && !args.sidecar.has_envoy() {
        return Err(CliFailure::usage("-address needs -register"));
    }
    if args.sidecar.has_envoy() {
        return weft_cli::with_client(&args.client, |client| run_with_envoy(client, &args, kind));
    }
    let ignored = args.ignored.given(&args.sidecar.given());
    if !ignored.is_empty() {
        note!(
            "weft runs the gateway without Envoy and ignores {}",
            ignored.join(", ")
        );
    }
    weft_cli::with_client(&args.client, |client| {
        run_gateway(Arc::new(client), &args, kind)
    })
}

async fn run_gateway(
    client: Arc<AgentHttpClient>,
    args: &ConnectEnvoyArgs,
    kind: &str,
) -> CliResult {
    let mut signals = ForwardedSignals::listen();
    let (id, keeper) = if args.register {
        let registration = args.registration(kind, client.namespace())?;
        let id = key_of(&registration, "ID");
        let after = &args.deregister_after_critical;
        let keeper = ProxyRegistrationKeeper::of_gateway(&client, &registration, after);
        signals.defer_during(keeper.register()).await?;
        output::line(format!("Registered service: {id}"))?;
        (id, Some(keeper))
    } else {
        let finding = args.registered(&client, kind);
        (signals.defer_during(finding).await?, None)
    };
    let heartbeats = async {
        match &keeper {
            Some(keeper) => keeper.send_heartbeats().await,
            None => std::future::pending().await,
        }
    };
    let ended = tokio::select! {
        ended = report_state(&client, &id) => ended,
        () = heartbeats => Ok(()),
        _ = signals.stop_requested() => Ok(()),
    };
    if let Some(keeper) = &keeper {
        keeper.deregister().await;
    }
    ended
}

/// Registers the gateway if `-register` is set, then bootstraps or runs Envoy as for a sidecar. As in Consul, the
/// registration remains after the command exits.
async fn run_with_envoy(client: AgentHttpClient, args: &ConnectEnvoyArgs, kind: &str) -> CliResult {
    let id = if args.register {
        let mut registration = args.registration(kind, client.namespace())?;
        registration["Proxy"]["Config"]["builtin_proxy"] = false.into();
        // Skip the TCP check for an ingress gateway, which listens only on the ports in its config entry.
        if kind != "ingress-gateway" {
            let host = registration["Address"].as_str().unwrap_or_default();
            let ip = host.parse().unwrap_or(IpAddr::from([127, 0, 0, 1]));
            let port = registration["Port"]
                .as_u64()
                .and_then(|port| u16::try_from(port).ok())
                .unwrap_or(DEFAULT_PORT);
            registration["Check"] = json!({
                "Name": format!("{kind} listening"),
                "TCP": SocketAddr::new(ip, port).to_string(),
                "Interval": "2s",
                "DeregisterCriticalServiceAfter": args.deregister_after_critical,
            });
        }
        in_namespace_of(&client, &registration)
            .call(
                Method::PUT,
                "/v1/agent/service/register",
                &[],
                registration.to_string().into(),
            )
            .await?;
        key_of(&registration, "ID")
    } else {
        args.registered(&client, kind).await?
    };
    // Serve `/ready` at `-address`, because Nomad health-checks its ingress gateways at that address.
    let ready = match &args.address {
        Some(text) if kind == "ingress-gateway" && !args.register => {
            let (host, port) = parse_address("-address", text)?;
            Some(SocketAddr::new(
                host.parse().unwrap_or(IpAddr::from([127, 0, 0, 1])),
                port,
            ))
        }
        _ => None,
    };
    envoy::run_envoy(
        &client,
        &args.sidecar,
        &id,
        ready,
        &args.ignored.envoy_arguments,
    )
    .await
}

/// Prints where the gateway listens, and its problems, whenever they change.
async fn report_state(client: &AgentHttpClient, id: &str) -> CliResult {
    let mut last = String::new();
    let mut known = BTreeSet::new();
    loop {
        // If the request fails, assume that the status is unchanged.
        if let Ok(proxies) = client
            .get_in_all_namespaces("/v1/agent/connect/proxies", &[])
            .await
        {
            let mut proxies = proxies.as_array().into_iter().flatten();
            let gateway = proxies.find(|proxy| proxy["ID"] == id);
            let items = |name: &str| {
                let items = gateway.and_then(|gateway| gateway[name].as_array());
                items.into_iter().flatten()
            };
            let addresses = items("GatewayAddresses").filter_map(Value::as_str);
            let addresses = addresses.collect::<Vec<_>>().join(", ");
            if addresses != last {
                output::line(match addresses.as_str() {
                    "" => format!("{id} does not listen any more"),
                    addresses => format!("{id} listens at {addresses}"),
                })?;
                last = addresses;
            }
            let problems = items("Problems").filter_map(|problem| problem["Detail"].as_str());
            let problems: BTreeSet<String> = problems.map(str::to_owned).collect();
            for problem in problems.difference(&known) {
                note!("{id}: {problem}");
            }
            known = problems;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl ConnectEnvoyArgs {
    /// Returns the service kind selected by `-gateway`.
    fn kind(&self) -> Result<&'static str, CliFailure> {
        if self.sidecar.has_envoy() && self.gateway.as_deref() == Some("api") {
            let text =
                "weft has its own proxy for API gateways and does not configure Envoy for them";
            let hint = "without -bootstrap and -envoy-binary, the command runs the gateway with weft's proxy";
            return Err(CliFailure::usage(text).hint(hint));
        }
        if self.expose_servers && self.gateway.as_deref() != Some("mesh") {
            return Err(CliFailure::usage("-expose-servers needs -gateway=mesh"));
        }
        match self.gateway.as_deref() {
            Some("api") => Ok("api-gateway"),
            Some("ingress") => Ok("ingress-gateway"),
            Some("terminating") => Ok("terminating-gateway"),
            Some("mesh") => Ok("mesh-gateway"),
            Some(other) => {
                let text = format!("-gateway {other:?} must be api, ingress, terminating or mesh");
                Err(CliFailure::usage(text))
            }
            None => Err(CliFailure::usage("-gateway is missing")),
        }
    }

    /// Builds the gateway's registration request. `own` is the namespace to use if `-service` does not specify a
    /// namespace.
    fn registration(&self, kind: &str, own: &str) -> Result<Value, CliFailure> {
        let service = ServiceName::parse_in(own, self.service.as_deref().unwrap_or(kind));
        let name = weft_cli::require_path_segment(service.name())?;
        let id = ServiceName::from_key(
            service.namespace(),
            self.proxy_id.as_deref().unwrap_or(name),
        )
        .name();
        let mut tagged = Map::new();
        let mut address = String::new();
        let mut port = DEFAULT_PORT;
        if let Some(text) = &self.address {
            (address, port) = parse_address("-address", text)?;
            let lan = json!({"Address": address, "Port": port});
            tagged.insert("lan".to_owned(), lan);
        }
        let mut config = Map::new();
        if let Some(text) = &self.wan_address {
            let (wan, port) = parse_address("-wan-address", text)?;
            // Bind the WAN address only if it is local to this machine, rather than a NAT address.
            let is_here = std::net::UdpSocket::bind((wan.as_str(), 0)).is_ok();
            if is_here && self.bind_address.is_empty() {
                let setting = "envoy_gateway_bind_tagged_addresses";
                config.insert(setting.to_owned(), json!(true));
            }
            tagged.insert("wan".to_owned(), json!({"Address": wan, "Port": port}));
        }
        let bound = self
            .bind_address
            .iter()
            .map(|text| parse_bind_address(text));
        let bound: Map<String, Value> = bound.collect::<Result<_, _>>()?;
        if !bound.is_empty() {
            let no_default = "envoy_gateway_no_default_bind";
            config.insert(no_default.to_owned(), json!(true));
            config.insert("envoy_gateway_bind_addresses".to_owned(), json!(bound));
        }
        let mut registration = json!({
            "Kind": kind, "ID": id, "Name": name, "Address": address, "Port": port,
            "TaggedAddresses": tagged, "Proxy": {"Config": config},
        });
        if !service.is_in_default() {
            registration["Namespace"] = service.namespace().into();
        }
        Ok(registration)
    }

    /// Returns the ID of the registered gateway that matches the flags.
    async fn registered(&self, client: &AgentHttpClient, kind: &str) -> Result<String, CliFailure> {
        let named = self.service.as_deref().or(self.proxy_id.as_deref());
        let own = ServiceName::parse_in(client.namespace(), named.unwrap_or_default());
        let client = client.in_namespace(own.namespace());
        let services = client.get("/v1/agent/services", &[]).await?;
        let services = services.as_object().into_iter().flatten();
        let gateways = services
            .map(|(_, service)| service)
            .filter(|service| service["Kind"] == kind);
        let has = |service: &Value, field: &str, wanted: &Option<String>| {
            wanted
                .iter()
                .all(|wanted| key_of(service, field) == client.key(wanted))
        };
        let found = gateways.clone().filter(|service| {
            has(service, "ID", &self.proxy_id) && has(service, "Service", &self.service)
        });
        let found: Vec<String> = found.map(|service| key_of(service, "ID")).collect();
        match &found[..] {
            [one] => Ok(one.clone()),
            [] => {
                let text = format!("no such {kind} is registered with this agent");
                let advice = "add -register to register the gateway while the command runs";
                let field = if self.service.is_some() {
                    "Service"
                } else {
                    "ID"
                };
                let written = client.key(named.unwrap_or_default());
                let known = gateways
                    .map(|gateway| key_of(gateway, field))
                    .map(|key| (key.clone(), key));
                let hint = match weft_base::nearest_name(
                    &written,
                    known,
                    weft_base::likely_edits(&written),
                ) {
                    Some(nearest) if nearest != written => {
                        format!("did you mean {nearest}? Otherwise, {advice}")
                    }
                    _ => advice.to_owned(),
                };
                Err(CliFailure::new(CliExit::NotFound, text).hint(hint))
            }
            _ => {
                let text = format!("{} gateways are registered: {found:?}", found.len());
                Err(CliFailure::usage(text).hint("select one with -proxy-id"))
            }
        }
    }
}

/// Parses an IP address with an optional port. The input may contain templates such as `{{ GetInterfaceIP "eth0" }}`.
fn parse_address(flag: &str, text: &str) -> Result<(String, u16), CliFailure> {
    let expanded = if text.contains("{{") {
        platform::network_interfaces()
            .map_err(|why| why.to_string())
            .and_then(|interfaces| address_template::expand(text, &interfaces))
    } else {
        Ok(text.to_owned())
    };
    let expanded = expanded.map_err(|why| CliFailure::usage(format!("{flag} {text:?}: {why}")))?;
    let text = expanded.as_str();
    let bare = text.trim_matches(['[', ']']);
    if let Ok(ip) = bare.parse::<IpAddr>() {
        return Ok((ip.to_string(), DEFAULT_PORT));
    }
    let at: Result<SocketAddr, _> = text.parse();
    let at = at.map_err(|_| {
        let text = format!("{flag} {text:?} is not an IP address with a port, as in 10.0.0.9:8443");
        CliFailure::usage(text)
    })?;
    Ok((at.ip().to_string(), at.port()))
}

/// Parses `NAME=ADDRESS:PORT`.
fn parse_bind_address(text: &str) -> Result<(String, Value), CliFailure> {
    let wrong = || {
        CliFailure::usage(format!(
            "-bind-address {text:?} is not NAME=ADDRESS:PORT, as in public=10.0.0.9:8443"
        ))
    };
    let (name, at) = text.split_once('=').ok_or_else(wrong)?;
    let (address, port) = parse_address("-bind-address", at).map_err(|_| wrong())?;
    if name.is_empty() {
        return Err(wrong());
    }
    Ok((name.to_owned(), json!({"Address": address, "Port": port})))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct TestCommand {
        #[command(flatten)]
        args: ConnectEnvoyArgs,
    }

    fn parse(line: &str) -> ConnectEnvoyArgs {
        let args = std::iter::once("envoy").chain(line.split_whitespace());
        TestCommand::try_parse_from(args).unwrap().args
    }

    #[test]
    fn gateway_registration_matches_consul_cli() {
        for (line, name, address, port, config) in [
            ("", "api-gateway", "", 443, json!({})),
            (
                "--service edge --address 10.0.0.9:8443",
                "edge",
                "10.0.0.9",
                8443,
                json!({}),
            ),
            (
                "--address ::1 --bind-address public=192.0.2.1:80",
                "api-gateway",
                "::1",
                443,
                json!({
                    "envoy_gateway_no_default_bind": true,
                    "envoy_gateway_bind_addresses": {"public": {"Address": "192.0.2.1", "Port": 80}},
                }),
            ),
        ] {
            let args = parse(&format!("--gateway api --register {line}"));
            let made = args.registration(args.kind().unwrap(), "").unwrap();
            let found = (&made["Name"], &made["Address"], &made["Port"]);
            let expected = (&json!(name), &json!(address), &json!(port));
            assert_eq!(found, expected, "{line}");
            assert_eq!(made["Proxy"]["Config"], config, "{line}");
        }
    }

    #[test]
    fn mesh_gateway_registers_lan_and_wan_addresses() {
        let line = "--gateway mesh --register --address 10.0.0.5:8443 --wan-address 198.51.100.5:443 --expose-servers";
        let args = parse(line);
        let made = args.registration(args.kind().unwrap(), "").unwrap();
        assert_eq!(
            (&made["Kind"], &made["Name"]),
            (&json!("mesh-gateway"), &json!("mesh-gateway"))
        );
        let at = |address: &str, port| json!({"Address": address, "Port": port});
        let expected = json!({"lan": at("10.0.0.5", 8443), "wan": at("198.51.100.5", 443)});
        assert_eq!(made["TaggedAddresses"], expected);
    }

    #[test]
    fn unsupported_gateway_flags_are_rejected_or_reported() {
        for (line, expected) in [
            ("--gateway api --bootstrap", "does not configure Envoy"),
            (
                "--gateway api --register --expose-servers",
                "needs -gateway=mesh",
            ),
            (
                "--gateway other",
                "must be api, ingress, terminating or mesh",
            ),
        ] {
            let failure = parse(line).kind().unwrap_err().to_string();
            assert!(failure.contains(expected), "{line}: {failure}");
        }
        for line in ["--address edge:80", "--bind-address 10.0.0.9:80"] {
            let args = parse(&format!("--gateway api --register {line}"));
            assert!(args.registration("api-gateway", "").is_err(), "{line}");
        }
        let ignored = parse("--gateway api --admin-bind localhost:19000 -- -l debug");
        let names = ["-admin-bind", "the arguments after --"];
        let given = ignored.ignored.given(&ignored.sidecar.given());
        assert_eq!(given, names);
    }
}
