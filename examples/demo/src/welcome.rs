//! Configures the mesh for the shop, waits until the shop works, and prints what to try.

use std::time::Duration;

use anyhow::{Result, bail};

use crate::http::{get, request};

/// Config entries of the demo: protocols, intentions and routes.
const ENTRIES: &str = include_str!("../config/entries.json");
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
