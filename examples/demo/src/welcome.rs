//! Configures the mesh for the shop, waits until the shop works, and prints what to try.

use std::time::Duration;

use anyhow::{Result, bail};

use crate::http::{get, request};

/// Config entries of the demo: protocols, intentions and routes.
const ENTRIES: &str = include_str!("../config/entries.json");
const SERVICES: [&str; 5] = ["web", "api", "payments", "stock", "currency"];
const SHOP: &str = "the shop did not start";
const REST: Duration = Duration::from_millis(200);
/// Number of attempts; with the pauses, about two minutes.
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
    // An earlier order would fail, and leave a warning in the proxy's log.
    for service in SERVICES {
        let path = format!("/v1/health/connect/{service}");
        until(SHOP, async || matches!(get(agent, &path).await, Ok(answer) if answer.body.contains("passing") && !answer.body.contains("critical"))).await?;
    }
    until(
        SHOP,
        async || matches!(get(web, "/order").await, Ok(answer) if answer.status == 200),
    )
    .await?;
    println!("{}", include_str!("welcome.txt"));
    Ok(())
}

/// Waits until `look` returns true. `failure`: what the error says if it does not.
pub(crate) async fn until(failure: &str, mut look: impl AsyncFnMut() -> bool) -> Result<()> {
    for _ in 0..TRIES {
        if look().await {
            return Ok(());
        }
        tokio::time::sleep(REST).await;
    }
    bail!("{failure} within two minutes; see docker compose logs");
}
