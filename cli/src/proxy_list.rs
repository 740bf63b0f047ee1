//! Table output for `weft proxy status`, covering the proxies of one agent or of the whole cluster.

use std::time::Duration;

use weft_api::mesh::proxies::{
    AgentProxyEntry, ClusterProxiesResponse, ClusterProxyEntry, ProxyProblemEntry,
    ProxyUpstreamEntry,
};

use super::client::{AgentHttpClient, decode};
use super::failure::CliResult;
use super::inventory::{ClusterInventory, in_listed_namespaces};
use super::observation;
use super::output::{self, OutputFormat, cell, note, row};

pub async fn list_cluster_proxies(client: AgentHttpClient) -> CliResult {
    let response = observation::read(
        &in_listed_namespaces(&client),
        "/v1/internal/ui/proxies",
        &[],
    )
    .await?;
    if client.format() == OutputFormat::Json {
        return output::json(&response);
    }
    let proxies = decode::<ClusterProxiesResponse>(&response)?.proxies;
    output::table(&cluster_rows(&proxies))?;
    if proxies.is_empty()
        && let Some(notice) = ClusterInventory::hidden_services_notice(&client).await
    {
        note!("note: {notice}");
    }
    observation::note_missing(&response);
    Ok(())
}

/// Prints the proxies of the queried agent, and the callers that they have rejected.
pub fn print_agent_proxies(client: &AgentHttpClient, proxies: &[AgentProxyEntry]) -> CliResult {
    output::table(&agent_rows(proxies))?;
    let rejected = rejected_caller_rows(proxies);
    if rejected.len() > 1 {
        output::line("")?;
        output::table(&rejected)?;
    }
    note!("note: {}", client.single_agent_notice("proxies"));
    Ok(())
}

fn cluster_rows(proxies: &[ClusterProxyEntry]) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "Node",
        "Proxy",
        "Service",
        "Version",
        "Listen",
        "Index",
        "Upstreams",
        "Problems",
    ])];
    for proxy in proxies {
        let mut cells = [
            &proxy.node,
            &proxy.id,
            &proxy.service,
            &proxy.version,
            &proxy.listen,
        ]
        .map(cell)
        .to_vec();
        cells.push(index_cell(proxy.applied_index, proxy.wanted_index));
        cells.extend([
            upstreams_cell(&proxy.upstreams),
            problems_cell(&proxy.problems),
        ]);
        rows.push(cells);
    }
    rows
}

fn agent_rows(proxies: &[AgentProxyEntry]) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "Proxy",
        "Service",
        "Runs in",
        "Listen",
        "Index",
        "Leaf expires",
        "Upstreams",
        "Problems",
    ])];
    for proxy in proxies {
        let addresses = if proxy.gateway_addresses.is_empty() {
            proxy.listen.clone()
        } else {
            proxy.gateway_addresses.join(" ")
        };
        rows.push(vec![
            cell(&proxy.id),
            cell(&proxy.service),
            location(proxy),
            cell(addresses),
            index_cell(proxy.applied_index.unwrap_or(proxy.index), proxy.index),
            cell(proxy.leaf_expires.as_deref().unwrap_or_default()),
            upstreams_cell(&proxy.upstreams),
            problems_cell(&proxy.problems),
        ]);
    }
    rows
}

fn rejected_caller_rows(proxies: &[AgentProxyEntry]) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Proxy", "Rejected callers", "Reason"])];
    for proxy in proxies {
        for callers in &proxy.turned_away {
            rows.push(row([
                &proxy.id,
                &callers.count.to_string(),
                &callers.reason,
            ]));
        }
    }
    rows
}

/// Describes where the proxy runs: in a separate process, in another program such as Envoy, or in the agent.
fn location(proxy: &AgentProxyEntry) -> String {
    match &proxy.process {
        Some(process) => {
            let uptime = weft_proto::duration::format(Duration::from_secs(process.uptime_seconds));
            format!("process {} v{} up {uptime}", process.pid, process.version)
        }
        None if proxy.carried_by.is_empty() => "agent".to_owned(),
        None => proxy.carried_by.clone(),
    }
}

/// Formats the applied configuration index. If the proxy is behind, also shows the latest index.
fn index_cell(applied: u64, newest: u64) -> String {
    if applied == newest {
        applied.to_string()
    } else {
        format!("{applied} (of {newest})")
    }
}

/// Formats the upstreams as `name=endpoint_count` pairs.
fn upstreams_cell(upstreams: &[ProxyUpstreamEntry]) -> String {
    let counts = upstreams
        .iter()
        .map(|upstream| format!("{}={}", upstream.name, upstream.endpoints.len()));
    cell(counts.collect::<Vec<_>>().join(" "))
}

fn problems_cell(problems: &[ProxyProblemEntry]) -> String {
    let texts = problems
        .iter()
        .map(|problem| format!("{}: {}", problem.reason, problem.detail));
    cell(texts.collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn agent_proxy_rows_show_where_each_proxy_runs() {
        let proxies = json!([
            {"ID": "web-sidecar-proxy", "Service": "web", "Listen": "10.0.0.1:21000", "Index": 31,
             "AppliedIndex": 30, "Process": {"PID": 71, "Version": "0.1.0", "UptimeSeconds": 3661},
             "LeafExpires": "2026-01-01T00:00:00Z", "Problems": [], "TurnedAway": [{"Reason": "identity.expired", "Count": 2}],
             "Upstreams": [{"Name": "db", "Endpoints": ["10.0.0.2:21000", "10.0.0.3:21000"]}]},
            {"ID": "x-sidecar-proxy", "Service": "x", "Listen": "", "Index": 0, "LeafExpires": "", "Upstreams": [],
             "Problems": [{"Reason": "proxy.leaf_unknown", "Detail": "no server"}]},
            {"ID": "y-sidecar-proxy", "Service": "y", "CarriedBy": "envoy", "Listen": "", "Index": 0, "LeafExpires": "",
             "Upstreams": [], "Problems": []},
            {"ID": "edge", "Service": "edge", "Listen": "10.0.0.1:80", "GatewayAddresses": ["10.0.0.1:80", "10.0.0.1:443"],
             "Index": 1, "LeafExpires": "", "Upstreams": [], "Problems": []},
        ]);
        let proxies: Vec<AgentProxyEntry> = weft_api::decode(&proxies).unwrap();
        let rows: Vec<String> = agent_rows(&proxies)
            .iter()
            .map(|row| row.join(" "))
            .collect();
        assert_eq!(
            rows[1..],
            [
                "web-sidecar-proxy web process 71 v0.1.0 up 1h1m1s 10.0.0.1:21000 30 (of 31) 2026-01-01T00:00:00Z db=2 -",
                "x-sidecar-proxy x agent - 0 - - proxy.leaf_unknown: no server",
                "y-sidecar-proxy y envoy - 0 - - -",
                "edge edge agent 10.0.0.1:80 10.0.0.1:443 1 - - -",
            ]
        );
        assert_eq!(
            rejected_caller_rows(&proxies)[1..],
            [["web-sidecar-proxy", "2", "identity.expired"]]
        );
    }

    #[test]
    fn cluster_proxy_rows_show_node_and_config_lag() {
        let proxies = json!([{"Node": "vm1", "ID": "web-sidecar-proxy", "Service": "web", "Version": "0.3.0", "Listen": "",
            "WantedIndex": 31, "AppliedIndex": 30, "Upstreams": [{"Name": "db", "Endpoints": ["10.0.0.2:21000"]}],
            "Problems": [{"Reason": "proxy.leaf_unknown", "Detail": "no server"}]}]);
        assert_eq!(
            cluster_rows(&weft_api::decode::<Vec<_>>(&proxies).unwrap())[1].join(" "),
            "vm1 web-sidecar-proxy web 0.3.0 - 30 (of 31) db=1 proxy.leaf_unknown: no server"
        );
    }
}
