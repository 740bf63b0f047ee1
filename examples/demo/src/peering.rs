//! Peers the shop's cluster, `home`, with a second cluster, `away`, by printing and running the commands that an
//! operator would type.
//!
//! The commands' files are in `config/peering/`. The only waits are for the second cluster to start and for the first
//! service to be imported.

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};

use crate::http::get;
use crate::welcome::until;

/// Path of the weft executable in the container.
const WEFT: &str = "/weft";
const TOKEN: &str = "peering generate-token -name=home";
const IMPORTED: &str = "/v1/health/service/payments?peer=away&passing";

pub(crate) async fn connect(home: &str, away: &str) -> Result<()> {
    println!("$ weft {TOKEN} -http-addr={away}");
    let mut token = String::new();
    until("the second cluster did not start", async || {
        let made = weft(away, TOKEN, "");
        made.is_ok_and(|made| {
            token = made;
            true
        })
    })
    .await?;
    for (agent, arguments, input) in [
        (
            home,
            "peering establish -name=away -peering-token=-",
            token.as_str(),
        ),
        (away, "config write /peering/protocol.hcl", ""),
        (away, "config write /peering/intention.hcl", ""),
        (
            away,
            "services export -name=payments -consumer-peers=home",
            "",
        ),
        (home, "config write /peering/failover.hcl", ""),
    ] {
        println!("$ weft {arguments} -http-addr={agent}");
        print!("{}", weft(agent, arguments, input)?);
    }
    until("no payments were imported", async || {
        let found = get(home, IMPORTED).await;
        found.is_ok_and(|found| found.body.contains("PeerName"))
    })
    .await?;
    println!("{}", include_str!("peering.txt"));
    Ok(())
}

/// Runs a weft CLI command against `agent`, and returns its output.
fn weft(agent: &str, arguments: &str, input: &str) -> Result<String> {
    let mut command = Command::new(WEFT);
    command
        .args(arguments.split(' '))
        .arg(format!("-http-addr={agent}"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut running = command.spawn().context("cannot run weft")?;
    if let Some(mut stdin) = running.stdin.take() {
        stdin.write_all(input.as_bytes())?;
    }
    let output = running.wait_with_output()?;
    if !output.status.success() {
        bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8(output.stdout)?)
}
