//! Configures the mesh for the shop, waits until an order succeeds, and prints the welcome message.

use std::time::Duration;

use anyhow::{Result, bail};

use crate::http::{get, request};

/// Config entries of the demo: protocols, intentions and routes.
const ENTRIES: &str = include_str!("../config/entries.json");
const SERVICES: [&str; 5] = ["web", "api", "payments", "stock", "currency"];
const SHOP: &str = "the shop did not start";
const PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of attempts, which take about two minutes in total.
const TRIES: u32 = 600;

pub(crate) async fn greet(agent: &str, web: &str) -> Result<()> {
    let entries: Vec<serde_json::Value> = serde_json::from_str(ENTRIES)?;
    for entry in entries {
        until(SHOP, async || {
            let answer = request(agent, "PUT", "/v1/config", &entry.to_string()).await;
            matches!(answer, Ok(answer) if answer.status == 200)
        })
        .await?;
    }
    // Wait until all services are healthy. An order sent earlier would fail and leave a warning in the proxy's log.
    for service in SERVICES {
        let path = format!("/v1/health/connect/{service}");
        until(SHOP, async || {
            let answer = get(agent, &path).await;
            answer.is_ok_and(|answer| {
                answer.body.contains("passing") && !answer.body.contains("critical")
            })
        })
        .await?;
    }
    until(
        SHOP,
        async || matches!(get(web, "/order").await, Ok(answer) if answer.status == 200),
    )
    .await?;
    println!("{}", include_str!("welcome.txt"));
    Ok(())
}

/// Polls until `condition` returns true. On timeout, returns an error that starts with `failure`.
pub(crate) async fn until(failure: &str, mut condition: impl AsyncFnMut() -> bool) -> Result<()> {
    for _ in 0..TRIES {
        if condition().await {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
    bail!("{failure} within two minutes; see docker compose logs");
}
