//! Creates a second network namespace behind a link with added latency and an optional rate limit.
//!
//! A child process (`link.py`) forwards the packets. The host's network is not modified.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context as _, Result};
use weft_harness::netns::{self, ip};
use weft_harness::process::{Process, read_log};
use weft_harness::wait::within;

pub(super) const NEAR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
pub(super) const FAR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
pub(super) const FAR_NAMESPACE: &str = "far";
/// Environment variable that is set when the process is already running inside its own namespaces.
const INSIDE: &str = "WEFT_BENCH_INSIDE_NAMESPACES";
const START_LIMIT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy)]
pub(super) struct LinkSettings {
    pub(super) round_trip: Duration,
    /// Bandwidth limit from the far end to the near end.
    pub(super) megabits_per_second: Option<u32>,
}

/// The link and the far namespace, which are removed when this is dropped.
#[derive(Debug)]
pub(super) struct FarLink {
    _forwarder: Process,
}

impl FarLink {
    pub(super) fn start(settings: LinkSettings, folder: &Path) -> Result<Self> {
        let log = folder.join("link.log");
        let one_way = (settings.round_trip / 2).as_secs_f64().to_string();
        let mut command = Command::new("python3");
        command.args(["-c", include_str!("link.py"), "to-far", "to-near", &one_way]);
        let link = Self {
            _forwarder: Process::spawn(&mut command, &log).context("start python3")?,
        };
        netns::add_namespace(FAR_NAMESPACE)?;
        within(START_LIMIT, || ip("link show to-near").ok())
            .with_context(|| format!("no tun devices: {}", read_log(&log)))?;
        for line in [
            format!("link set to-near netns {FAR_NAMESPACE}"),
            format!("addr add {NEAR}/24 dev to-far"),
            "link set to-far txqueuelen 10000 up".to_owned(),
            format!("-n {FAR_NAMESPACE} addr add {FAR}/24 dev to-near"),
            format!("-n {FAR_NAMESPACE} link set to-near txqueuelen 10000 up"),
        ] {
            ip(&line)?;
        }
        if let Some(rate) = settings.megabits_per_second {
            let limit = format!("tbf rate {rate}mbit burst 64kb latency 30ms");
            netns::run(
                "tc",
                &format!("-n {FAR_NAMESPACE} qdisc add dev to-near root {limit}"),
            )?;
        }
        Ok(link)
    }
}

impl Drop for FarLink {
    fn drop(&mut self) {
        // Ignore errors: if the namespace is not deleted, starting the next link fails and reports it.
        let _ = ip(&format!("netns delete {FAR_NAMESPACE}"));
    }
}

/// Re-executes this program in new network and PID namespaces, and returns the child's exit code. Returns `None` when
/// called in the child.
pub(crate) fn rerun_in_own_network() -> Result<Option<ExitCode>> {
    if std::env::var_os(INSIDE).is_some() {
        netns::prepare()?;
        return Ok(None);
    }
    let status = netns::unshare()?
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .env(INSIDE, "1")
        .status()?;
    Ok(Some(ExitCode::from(u8::from(!status.success()))))
}
