//! `weft connect redirect-traffic`: installs packet filter rules that transparently redirect an application's
//! connections to its proxy.
//!
//! Each proxy has one nftables table, which is replaced or removed atomically. Without `-egress`, the rules affect only
//! connections to virtual addresses and to the service's own port.
//!
//! See Consul docs, "Commands: Connect Redirect Traffic", and nft(8).

mod egress;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::child::ForwardedSignals;
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output;
use egress::{EgressMode, EgressRuleInputs};
use weft_base::platform::PlatformFeature;

/// CIDR range of the virtual service addresses.
const VIRTUAL_NETWORK: &str = "240.0.0.0/4";

/// Redirect a service's connections to its transparent proxy
#[derive(clap::Args)]
#[command(
    after_help = "Redirects calls to virtual addresses (web.virtual.consul), and connections from other machines\n\
                  to the service's own port. With -egress, all other TCP connections go to the proxy, too.\n\
                  Nothing else is changed. Needs root, and nft from the package nftables.\n\n\
                  Examples:\n  weft connect redirect-traffic -proxy-id web-sidecar-proxy\n  \
                  weft connect redirect-traffic -proxy-id web-sidecar-proxy -only-uid 1001\n  \
                  weft connect redirect-traffic -proxy-id web-sidecar-proxy -only-uid 1001 -egress=observe\n  \
                  weft connect redirect-traffic -proxy-id web-sidecar-proxy -cleanup"
)]
pub struct RedirectArgs {
    /// ID of the proxy, or of the service instance that the proxy belongs to
    #[arg(long, value_name = "ID")]
    proxy_id: String,
    /// Remove the rules of this proxy
    #[arg(long)]
    cleanup: bool,
    /// Keep the rules until Ctrl-C or until the service manager stops the unit
    #[arg(long, conflicts_with_all = ["cleanup", "print"])]
    foreground: bool,
    /// Print the rules without applying them
    #[arg(long, conflicts_with = "cleanup")]
    print: bool,
    /// Only redirect calls of the user with this ID; needed if a machine runs several services
    #[arg(long, value_name = "UID")]
    only_uid: Option<u32>,
    /// Do not redirect calls of the user with this ID; may be repeated
    #[arg(long, value_name = "UID")]
    exclude_uid: Vec<u32>,
    /// Do not redirect calls to this port; may be repeated
    #[arg(long, value_name = "PORT")]
    exclude_outbound_port: Vec<u16>,
    /// Do not redirect calls to this network; may be repeated
    #[arg(long, value_name = "CIDR", value_parser = cidr)]
    exclude_outbound_cidr: Vec<String>,
    /// Do not redirect connections to this port of the service; may be repeated
    #[arg(long, value_name = "PORT")]
    exclude_inbound_port: Vec<u16>,
    /// Send calls to hosts outside the mesh to the proxy, too: observe records these calls, and block denies calls to hosts that no service
    /// has as Destination
    #[arg(long, value_name = "MODE", conflicts_with = "cleanup")]
    egress: Option<EgressMode>,
    /// Port for outgoing calls; default: the proxy's setting
    #[arg(long, value_name = "PORT")]
    proxy_outbound_port: Option<u16>,
    /// Port for incoming connections; default: the proxy's setting
    #[arg(long, value_name = "PORT")]
    proxy_inbound_port: Option<u16>,
    /// ID of the user that runs the agent and its proxies; this user's DNS queries and connections are not redirected
    #[arg(long, value_name = "UID")]
    proxy_uid: Option<u32>,
    /// Redirect all DNS queries of this machine to this port of the agent
    #[arg(long, value_name = "PORT", requires = "proxy_uid")]
    consul_dns_port: Option<u16>,
    /// Path of the network namespace in which the rules are applied
    #[arg(long, value_name = "PATH")]
    netns: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Validates that `text` is a CIDR range such as `10.0.0.0/8`, or a single IP address.
fn cidr(text: &str) -> Result<String, String> {
    let (address, bits) = text.split_once('/').unwrap_or((text, ""));
    let address: IpAddr = address
        .parse()
        .map_err(|_| format!("{text:?} is not an IP network"))?;
    let max_prefix_len = if address.is_ipv4() { 32 } else { 128 };
    let is_length = bits.is_empty() || bits.parse::<u8>().is_ok_and(|bits| bits <= max_prefix_len);
    if !is_length {
        return Err(format!(
            "{text:?} is not an IP network: /{bits} is too long"
        ));
    }
    Ok(text.to_owned())
}

pub fn run(args: RedirectArgs) -> CliResult {
    crate::failure::require_feature(
        "weft connect redirect-traffic",
        PlatformFeature::TransparentCapture,
    )?;
    if args.proxy_id.is_empty() {
        return Err(CliFailure::usage("-proxy-id must not be empty"));
    }
    super::with_client(&args.client, |client| redirect(client, &args))
}

async fn redirect(client: AgentHttpClient, args: &RedirectArgs) -> CliResult {
    let id = client.key(&args.proxy_id);
    let client = client.without_namespace();
    if args.cleanup {
        // The agent may no longer be running to resolve the ID, so remove the tables for both possible proxy IDs.
        let ids = [id.clone(), format!("{id}-sidecar-proxy")];
        let all: String = ids
            .iter()
            .map(|id| delete_table_rule(&table_name(id)))
            .collect();
        let tables = list_tables(args.netns.as_deref());
        apply_rules(args.netns.as_deref(), &all)?;
        if tables.is_some_and(|tables| !ids.iter().any(|id| has_table(&tables, id))) {
            return output::line(format!(
                "Rules for proxy {id} do not exist; nothing was deleted."
            ));
        }
        return output::line("The rules of this proxy were removed.");
    }
    let (id, ports) = read_redirect_ports(&client, id, args).await?;
    let outside = EgressRuleInputs::read(&client, args, ports.outbound).await?;
    let rules = rules(&id, args, &ports, &outside);
    if args.print {
        return output::bytes(rules.as_bytes());
    }
    // Install the signal handlers before applying the rules, so that a signal cannot terminate the process and leave
    // the rules behind.
    let signals = args.foreground.then(ForwardedSignals::listen);
    apply_rules(args.netns.as_deref(), &rules)?;
    output::line(format!(
        "Calls to {VIRTUAL_NETWORK} go to {id} at port {}.",
        ports.outbound
    ))?;
    if !ports.services.is_empty() {
        let inbound = ports.inbound;
        output::line(format!(
            "Connections from other machines to port {} go to it at port {inbound}.",
            comma_separated(&ports.services)
        ))?;
    }
    if let Some(summary) = outside.summary(args) {
        output::line(summary)?;
    }
    if let Some(mut signals) = signals {
        signals.stop_requested().await;
        apply_rules(args.netns.as_deref(), &delete_table_rule(&table_name(&id)))?;
        return output::line("The rules were removed.");
    }
    Ok(())
}

/// A proxy's listener ports, and the service ports that are redirected to the proxy.
#[derive(Debug, Default, PartialEq, Eq)]
struct RedirectPorts {
    outbound: u16,
    /// Port that receives egress connections in observe mode, where they are recorded but never denied.
    observed: u16,
    inbound: u16,
    services: BTreeSet<u16>,
}

/// The response of `/v1/agent/connect/proxies/config/ID`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RedirectProxyResponse {
    config: RedirectProxyPlan,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RedirectProxyPlan {
    /// Address of the outbound listener. Set only for transparent proxies.
    captured: Option<String>,
    observed: Option<String>,
    /// Network namespace of the proxy. Set only if the proxy serves a container.
    namespace: Option<IgnoredAny>,
    inbound: RedirectInboundPlan,
}

/// The addresses of the proxy's public listener and of the application. An application may listen on a Unix socket.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RedirectInboundPlan {
    listen: String,
    application: String,
    ports: BTreeMap<String, String>,
}

/// A row of `/v1/agent/connect/proxies`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RedirectProxyEntry {
    #[serde(rename = "ID")]
    id: String,
}

async fn read_proxy_ids(client: &AgentHttpClient) -> Result<Vec<String>, CliFailure> {
    let proxies = client
        .get_in_all_namespaces("/v1/agent/connect/proxies", &[])
        .await?;
    let proxies: Vec<RedirectProxyEntry> = decode(&proxies)?;
    Ok(proxies.into_iter().map(|proxy| proxy.id).collect())
}

/// Adds a "did you mean" hint with the most similar proxy or service ID to a proxy-not-found error.
async fn with_nearest_id(client: &AgentHttpClient, id: &str, failure: CliFailure) -> CliFailure {
    if !failure.has_exit(CliExit::NotFound) {
        return failure;
    }
    let ids = read_proxy_ids(client).await.unwrap_or_default();
    let known = ids
        .iter()
        .flat_map(|id| [id, id.trim_end_matches("-sidecar-proxy")])
        .map(|id| (id, id));
    match weft_base::nearest_name(id, known, weft_base::likely_edits(id)) {
        Some(nearest) if nearest != id => failure.hint(format!("did you mean {nearest}?")),
        _ => failure,
    }
}

/// Fetches the proxy's ports from the agent. Returns the resolved proxy ID and the ports.
async fn read_redirect_ports(
    client: &AgentHttpClient,
    id: String,
    args: &RedirectArgs,
) -> Result<(String, RedirectPorts), CliFailure> {
    let path = |id: &str| format!("/v1/agent/connect/proxies/config/{id}");
    let sidecar = format!("{id}-sidecar-proxy");
    let (id, response) = match client.get(&path(&id), &[]).await {
        Ok(response) => (id, response),
        Err(failure) => match client.get(&path(&sidecar), &[]).await {
            Ok(response) => (sidecar, response),
            Err(_) => return Err(with_nearest_id(client, &id, failure).await),
        },
    };
    let plan = decode::<RedirectProxyResponse>(&response)?.config;
    let Some(outbound) = plan.captured.as_deref().and_then(port) else {
        let what = format!(
            "{id} is not a transparent proxy: it only accepts calls at the ports of its upstreams"
        );
        let hint = "set Mode = \"transparent\" in its registration, in service-defaults or in proxy-defaults";
        return Err(CliFailure::new(CliExit::Negative, what).hint(hint));
    };
    if args.proxy_outbound_port.is_none() {
        check_port_is_unique(client, &id, outbound).await?;
    }
    let mut services = application_ports(&plan.inbound);
    services.retain(|port| !args.exclude_inbound_port.contains(port));
    let ports = RedirectPorts {
        outbound: args.proxy_outbound_port.unwrap_or(outbound),
        observed: plan.observed.as_deref().and_then(port).unwrap_or_default(),
        inbound: args
            .proxy_inbound_port
            .or_else(|| port(&plan.inbound.listen))
            .unwrap_or_default(),
        services,
    };
    Ok((id, ports))
}

/// Checks that no other proxy uses the same outbound port. Redirected connections would otherwise use that proxy's
/// identity.
async fn check_port_is_unique(client: &AgentHttpClient, id: &str, port: u16) -> CliResult {
    let ids = read_proxy_ids(client).await?;
    for other in ids.iter().filter(|other| *other != id) {
        let path = format!("/v1/agent/connect/proxies/config/{other}");
        // Skip proxies that run in an external process, because the agent has no configuration for them.
        let Ok(response) = client.get(&path, &[]).await else {
            continue;
        };
        let plan = decode::<RedirectProxyResponse>(&response)?.config;
        // A proxy in a container's network namespace cannot conflict with ports on the host.
        let taken = plan.captured.filter(|_| plan.namespace.is_none());
        if taken.is_some_and(|taken| taken.ends_with(&format!(":{port}"))) {
            let what =
                format!("{other} uses port {port}, too: calls of {id} would get its identity");
            let hint = "give one of the proxies a different TransparentProxy.OutboundListenerPort";
            return Err(CliFailure::new(CliExit::Conflict, what).hint(hint));
        }
    }
    Ok(())
}

/// Returns the name of the proxy's nftables table. The name contains only letters, digits and `_`.
fn table_name(id: &str) -> String {
    let mut name = String::from("weft_");
    for byte in id.bytes() {
        match byte {
            b'-' => name.push('_'),
            byte if byte.is_ascii_alphanumeric() => name.push(byte.into()),
            // Writing to a string cannot fail.
            byte => _ = write!(name, "_{byte:02x}"),
        }
    }
    name
}

/// Returns nftables commands that delete a table and succeed even if the table does not exist.
fn delete_table_rule(table: &str) -> String {
    format!("table inet {table}\ndelete table inet {table}\n")
}

fn port(address: &str) -> Option<u16> {
    Some(address.parse::<SocketAddr>().ok()?.port())
}

/// Returns all TCP ports of the application behind a proxy.
fn application_ports(inbound: &RedirectInboundPlan) -> BTreeSet<u16> {
    let addresses = inbound.ports.values().chain([&inbound.application]);
    addresses.filter_map(|address| port(address)).collect()
}

/// Exempts established connections from redirection. If connection tracking was not active before, the next packet of
/// such a connection looks like a new connection, and redirecting it would cause a reset.
const OPEN_CONNECTIONS_RULE: &str = "tcp flags & (syn | ack) != syn return";

/// Builds the complete nftables script, which atomically replaces the proxy's previous rules.
fn rules(
    id: &str,
    args: &RedirectArgs,
    ports: &RedirectPorts,
    outside: &EgressRuleInputs,
) -> String {
    let table = table_name(id);
    let mut calls = vec![OPEN_CONNECTIONS_RULE.to_owned()];
    if let Some(port) = args.consul_dns_port {
        let uid = args.proxy_uid.unwrap_or_default();
        calls.push(format!(
            "meta skuid != {uid} meta l4proto {{ tcp, udp }} th dport 53 redirect to :{port}"
        ));
    }
    if let Some(uid) = args.only_uid {
        calls.push(format!("meta skuid != {uid} return"));
    }
    if !args.exclude_uid.is_empty() {
        calls.push(format!(
            "meta skuid {{ {} }} return",
            comma_separated(&args.exclude_uid)
        ));
    }
    if !args.exclude_outbound_port.is_empty() {
        let excluded = comma_separated(&args.exclude_outbound_port);
        calls.push(format!("tcp dport {{ {excluded} }} return"));
    }
    for network in &args.exclude_outbound_cidr {
        let family = if network.contains(':') { "ip6" } else { "ip" };
        calls.push(format!("{family} daddr {network} return"));
    }
    calls.push(format!(
        "ip daddr {VIRTUAL_NETWORK} meta l4proto tcp redirect to :{}",
        ports.outbound
    ));
    calls.extend(outside.connection_rules(args, ports));
    let mut callers = vec![OPEN_CONNECTIONS_RULE.to_owned()];
    if ports.inbound != 0 && !ports.services.is_empty() {
        callers.push(format!(
            // Match only connections addressed to this machine. Forwarded traffic, for example to containers, is not
            // redirected.
            "fib daddr type local tcp dport {{ {} }} redirect to :{}",
            comma_separated(&ports.services),
            ports.inbound
        ));
    }
    let chain = |name: &str, hook: &str, rules: &[String]| {
        let rules: String = rules.iter().map(|rule| format!("    {rule}\n")).collect();
        format!("  chain {name} {{\n    type {hook}; policy accept;\n{rules}  }}\n")
    };
    let datagrams = outside.datagram_rules(args);
    let datagrams = if datagrams.is_empty() {
        String::new()
    } else {
        chain("datagrams", "filter hook output priority 0", &datagrams)
    };
    format!(
        "{}table inet {table} {{\n{}{}{datagrams}}}\n",
        delete_table_rule(&table),
        chain("calls", "nat hook output priority -100", &calls),
        chain("callers", "nat hook prerouting priority dstnat", &callers)
    )
}

fn comma_separated<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let items = items.into_iter().map(|item| item.to_string());
    items.collect::<Vec<_>>().join(", ")
}

/// Builds the command that runs `nft`, through `nsenter` if `netns` is set. Also returns the program name for error
/// messages.
fn nft_command(netns: Option<&str>) -> (&'static str, Command) {
    let program = if netns.is_some() { "nsenter" } else { "nft" };
    let mut command = Command::new(program);
    if let Some(path) = netns {
        command.arg(format!("--net={path}")).arg("nft");
    }
    // `nft` is installed in an `sbin` directory, which is often missing from `PATH`.
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    command.env("PATH", path);
    (program, command)
}

/// Returns the output of `nft list tables`, or `None` if the command fails.
fn list_tables(netns: Option<&str>) -> Option<String> {
    let (_, mut command) = nft_command(netns);
    let listed = command.args(["list", "tables"]).output().ok()?;
    String::from_utf8(listed.stdout)
        .ok()
        .filter(|_| listed.status.success())
}

fn has_table(listed_tables: &str, id: &str) -> bool {
    let wanted = format!("table inet {}", table_name(id));
    listed_tables.lines().any(|line| line == wanted)
}

/// Applies the rules atomically with `nft`.
fn apply_rules(netns: Option<&str>, rules: &str) -> CliResult {
    let missing = |program: &str| {
        let what = format!("cannot run {program}, which applies the rules");
        let hint = "install the package nftables, and run this as root";
        move |error| CliFailure::new(CliExit::Negative, format!("{what}: {error}")).hint(hint)
    };
    let (program, mut command) = nft_command(netns);
    command.args(["-f", "-"]);
    command.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(missing(program))?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin
            .write_all(rules.as_bytes())
            .map_err(missing(program))?;
    }
    let ended = child.wait_with_output().map_err(missing(program))?;
    if ended.status.success() {
        return Ok(());
    }
    let why = String::from_utf8_lossy(&ended.stderr);
    let what = format!(
        "the packet filter refused the rules; nothing was changed: {}",
        why.trim()
    );
    Err(CliFailure::new(CliExit::Negative, what).hint("run this as root (CAP_NET_ADMIN)"))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: RedirectArgs,
    }

    fn args(line: &[&str]) -> RedirectArgs {
        let words = ["weft", "--proxy-id", "web"].iter().chain(line);
        Line::try_parse_from(words)
            .map(|line| line.args)
            .unwrap_or_else(|e| panic!("{e}"))
    }

    #[test]
    fn application_ports_include_default_and_named_ports() {
        let inbound = serde_json::json!({"Application": "127.0.0.1:8080", "Ports": {"admin": "127.0.0.1:9090"}});
        assert_eq!(
            application_ports(&decode(&inbound).unwrap()),
            [8_080, 9_090].into()
        );
    }

    #[test]
    fn table_lookup_requires_exact_name_match() {
        let listed = "table ip nat\ntable inet weft_web_sidecar_proxy\n";
        assert!(has_table(listed, "web-sidecar-proxy"));
        assert!(!has_table(listed, "web"));
    }

    #[test]
    fn rules_redirect_only_mesh_traffic_by_default() {
        let ports = RedirectPorts {
            outbound: 15_001,
            observed: 15_257,
            inbound: 21_000,
            services: [8_080].into(),
        };
        let outside = EgressRuleInputs::default();
        let plain = rules("web-sidecar-proxy", &args(&[]), &ports, &outside);
        assert_eq!(
            plain,
            "table inet weft_web_sidecar_proxy\n\
             delete table inet weft_web_sidecar_proxy\n\
             table inet weft_web_sidecar_proxy {\n\
             \x20 chain calls {\n\
             \x20   type nat hook output priority -100; policy accept;\n\
             \x20   tcp flags & (syn | ack) != syn return\n\
             \x20   ip daddr 240.0.0.0/4 meta l4proto tcp redirect to :15001\n\
             \x20 }\n\
             \x20 chain callers {\n\
             \x20   type nat hook prerouting priority dstnat; policy accept;\n\
             \x20   tcp flags & (syn | ack) != syn return\n\
             \x20   fib daddr type local tcp dport { 8080 } redirect to :21000\n\
             \x20 }\n\
             }\n"
        );
        let line = [
            "--only-uid",
            "7",
            "--exclude-uid",
            "0",
            "--exclude-uid",
            "8",
            "--exclude-outbound-port",
            "25",
            "--exclude-outbound-cidr",
            "240.0.0.9",
            "--proxy-uid",
            "9",
            "--consul-dns-port",
            "8600",
        ];
        let full = rules("web", &args(&line), &RedirectPorts::default(), &outside);
        for rule in [
            "meta skuid != 9 meta l4proto { tcp, udp } th dport 53 redirect to :8600",
            "meta skuid != 7 return",
            "meta skuid { 0, 8 } return",
            "tcp dport { 25 } return",
            "ip daddr 240.0.0.9 return",
        ] {
            assert!(full.contains(&format!("    {rule}\n")), "{rule} in {full}");
        }
        assert!(!full.contains("to :0\n  }\n  chain callers {\n    type nat hook prerouting priority dstnat; policy accept;\n    fib"));
    }

    #[test]
    fn egress_traffic_is_redirected_unless_exempt() {
        let ports = RedirectPorts {
            outbound: 15_001,
            observed: 15_257,
            ..RedirectPorts::default()
        };
        let outside = EgressRuleInputs {
            proxy_uid: Some(9),
            destinations: ["192.0.2.10:5432".parse().unwrap()].into(),
            resolvers: ["192.0.2.53".parse().unwrap()].into(),
        };
        let rules = |line: &[&str]| rules("web", &args(line), &ports, &outside);
        let has = |line: &[&str], expected: &[&str]| {
            let rules = rules(line);
            let found = expected
                .iter()
                .map(|rule| rules.find(&format!("    {rule}\n")));
            let found: Option<Vec<usize>> = found.collect();
            assert!(
                found.is_some_and(|places| places.is_sorted()),
                "{expected:?} in {rules}"
            );
        };
        let destination = "ip daddr 192.0.2.10 tcp dport 5432 redirect to :15001";
        has(&[], &[format!("meta skuid != 9 {destination}").as_str()]);
        has(
            &["--only-uid", "7"],
            &[format!("meta skuid 7 {destination}").as_str()],
        );
        has(
            &[
                "--egress",
                "observe",
                "--only-uid",
                "7",
                "--exclude-outbound-port",
                "25",
            ],
            &[
                "tcp dport { 25 } return",
                "fib daddr type local return",
                "ip daddr 192.0.2.53 tcp dport 53 return",
                "meta skuid 7 meta l4proto tcp redirect to :15257",
            ],
        );
        has(
            &[
                "--egress",
                "block",
                "--exclude-outbound-cidr",
                "192.0.2.0/28",
            ],
            &[
                "ip daddr 192.0.2.0/28 return",
                "meta skuid != 9 meta l4proto tcp redirect to :15001",
                "type filter hook output priority 0; policy accept;",
                "ct direction reply return",
                "ip daddr 192.0.2.53 udp dport 53 return",
                "meta skuid != 9 reject",
            ],
        );
        assert!(!rules(&["--egress", "observe"]).contains("reject"));
        // When the application runs as the proxy's user, their connections are indistinguishable, so the destination is
        // not redirected.
        assert!(!rules(&["--only-uid", "9"]).contains("192.0.2.10"));
    }

    #[test]
    fn names_and_networks_cannot_inject_rules() {
        assert_eq!(table_name("web-1;drop"), "weft_web_1_3bdrop");
        assert_eq!(cidr("10.0.0.0/8").as_deref(), Ok("10.0.0.0/8"));
        assert_eq!(cidr("::1").as_deref(), Ok("::1"));
        for odd in ["10.0.0.0/33", "web", "10.0.0.0/8 accept", "10.0.0.0/+8x"] {
            assert!(cidr(odd).is_err(), "{odd}");
        }
    }
}
