//! `weft views`.

use weft_api::agent::views::CachedViewEntry;

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::CliResult;
use super::output::{self, OutputFormat, note, row};

/// List the agent's cached catalog views, which serve DNS queries and cached reads
///
/// Each client agent has its own views. Servers have no views, because they read their own copy of the catalog.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft views\n  weft views -output=json")]
pub struct ViewsArgs {
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: ViewsArgs) -> CliResult {
    super::with_client(&args.client, views)
}

async fn views(client: AgentHttpClient) -> CliResult {
    let views = client.get("/v1/agent/views", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&views);
    }
    let views: Vec<CachedViewEntry> = decode(&views)?;
    output::table(&rows(&views, output::is_wide()))?;
    note!(
        "note: this shows only the views of the agent at {}; servers have no views",
        client.address()
    );
    Ok(())
}

fn rows(views: &[CachedViewEntry], is_wide: bool) -> Vec<Vec<String>> {
    let mut header = row(["Kind", "Name", "State", "Age", "Index", "Bytes", "Refused"]);
    header.extend(is_wide.then(|| "Unused".to_owned()));
    let mut rows = vec![header];
    for view in views {
        let separator = if view.of.is_empty() || view.name.is_empty() {
            ""
        } else {
            "/"
        };
        let mut cells = row([
            &view.kind,
            dash_if_empty(&format!("{}{separator}{}", view.of, view.name)),
            &view.state,
            dash_if_empty(&view.age),
            &view.index.to_string(),
            &view.bytes.to_string(),
            dash_if_empty(&view.refused),
        ]);
        cells.extend(is_wide.then(|| view.unused.clone()));
        rows.push(cells);
    }
    rows
}

fn dash_if_empty(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_views_render_as_table_rows() {
        let views = serde_json::json!([
            {"Kind": "service", "Of": "", "Name": "web", "State": "current", "Age": "1.2s", "Index": 7, "Bytes": 5000, "Unused": "3s", "Refused": ""},
            {"Kind": "config_entry", "Of": "proxy-defaults", "Name": "global", "State": "unknown", "Age": "", "Index": 0, "Bytes": 4096, "Refused": "no"},
            {"Kind": "nodes", "Of": "", "Name": "", "State": "stale", "Age": "1h0m0s", "Index": 9, "Bytes": 4096, "Refused": ""},
        ]);
        let views: Vec<CachedViewEntry> = decode(&views).unwrap();
        assert_eq!(
            rows(&views, true)[1].join(" "),
            "service web current 1.2s 7 5000 - 3s"
        );
        let rows: Vec<String> = rows(&views, false)
            .iter()
            .map(|row| row.join(" "))
            .collect();
        assert_eq!(
            rows,
            [
                "Kind Name State Age Index Bytes Refused",
                "service web current 1.2s 7 5000 -",
                "config_entry proxy-defaults/global unknown - 0 4096 no",
                "nodes - stale 1h0m0s 9 4096 -",
            ]
        );
    }
}
