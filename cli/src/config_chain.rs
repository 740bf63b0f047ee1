//! `weft config chain`: prints how the requests for a service are routed.
//!
//! The servers resolve the chain, with the same code that configures the proxies.

use weft_api::mesh::discovery_chain::DiscoveryChainSummary;

use super::catalog_names;
use super::client::{AgentHttpClient, ClientArgs};
use super::config_entry::print_warnings;
use super::failure::CliResult;
use super::output::{self, OutputFormat};
use super::plan_text::routes;

#[derive(clap::Args)]
pub(super) struct ConfigChainArgs {
    /// Name of the service
    service: String,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn show(client: AgentHttpClient, args: &ConfigChainArgs) -> CliResult {
    let service = client.key(super::require_path_segment(&args.service)?);
    let client = client.without_namespace();
    if client.format() == OutputFormat::Json {
        let path = format!("/v1/discovery-chain/{service}");
        let response = client
            .call(http::Method::GET, &path, &[], bytes::Bytes::new())
            .await?;
        print_warnings(&response);
        return output::json(&response.json()?);
    }
    let path = format!("/v1/internal/ui/chain/{service}");
    let chain: DiscoveryChainSummary = client.get_as(&path, &[]).await?;
    // Even an unknown name has a default chain, so check for typos. Skip the check for virtual services, which route to
    // other services and need not be registered.
    let mut shares = chain.routes.iter().flat_map(|route| &route.shares);
    if shares.all(|share| share.service == chain.service && share.instances.is_empty()) {
        catalog_names::warn_if_unknown(&client, &[&service]).await;
    }
    output::bytes(text(&chain).as_bytes())
}

fn text(chain: &DiscoveryChainSummary) -> String {
    let problems = chain.problems.iter();
    let problems = problems.map(|problem| format!("warning: {}", problem.detail));
    let lines = routes(&chain.routes).into_iter().chain(problems);
    let lines: String = lines.map(|line| format!("  {line}\n")).collect();
    format!("{} ({}):\n{lines}", chain.service, chain.protocol)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn chain_output_has_one_line_per_route_and_problem() {
        let share = json!({"Percent": 100.0, "Service": "web", "Subset": "v1", "Instances": ["n1/web-1"], "Failover": ["old"]});
        let chain = json!({"Service": "web", "Protocol": "http",
            "Routes": [{"Matches": "path /a*", "TimeoutMillis": 5_000, "Shares": [share]}],
            "Problems": [{"Reason": "proxy.headers", "Detail": "a header has no effect"}]});
        let expected = "\
web (http):
  path /a*: web v1 (n1/web-1), else old; timeout 5s
  warning: a header has no effect
";
        assert_eq!(text(&weft_api::decode(&chain).unwrap()), expected);
    }
}
