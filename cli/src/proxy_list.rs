//! `weft proxy status -cluster`: the proxies of all agents.

use weft_api::proxies::{ClusterProxiesResponse, ClusterProxyEntry};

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
    output::table(&rows(&proxies))?;
    if proxies.is_empty()
        && let Some(notice) = ClusterInventory::hidden_services_notice(&client).await
    {
        note!("note: {notice}");
    }
    observation::note_missing(&response);
    Ok(())
}

fn rows(proxies: &[ClusterProxyEntry]) -> Vec<Vec<String>> {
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
        let index = if proxy.applied_index == proxy.wanted_index {
            proxy.applied_index.to_string()
        } else {
            format!("{} (of {})", proxy.applied_index, proxy.wanted_index)
        };
        let upstreams: Vec<String> = proxy
            .upstreams
            .iter()
            .map(|upstream| format!("{}={}", upstream.name, upstream.endpoints.len()))
            .collect();
        let problems: Vec<String> = proxy
            .problems
            .iter()
            .map(|problem| format!("{}: {}", problem.reason, problem.detail))
            .collect();
        let cells = [
            &proxy.node,
            &proxy.id,
            &proxy.service,
            &proxy.version,
            &proxy.listen,
            &index,
            &upstreams.join(" "),
            &problems.join("; "),
        ];
        rows.push(cells.map(cell).to_vec());
    }
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_proxy_is_shown_with_its_node_and_its_lag() {
        let proxies = json!([{"Node": "vm1", "ID": "web-sidecar-proxy", "Service": "web", "Version": "0.3.0", "Listen": "",
            "WantedIndex": 31, "AppliedIndex": 30, "Upstreams": [{"Name": "db", "Endpoints": ["10.0.0.2:21000"]}],
            "Problems": [{"Reason": "proxy.leaf_unknown", "Detail": "no server"}]}]);
        assert_eq!(
            rows(&weft_api::decode::<Vec<_>>(&proxies).unwrap())[1].join(" "),
            "vm1 web-sidecar-proxy web 0.3.0 - 30 (of 31) db=1 proxy.leaf_unknown: no server"
        );
    }
}
