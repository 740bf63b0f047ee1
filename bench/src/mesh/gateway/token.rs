//! Measures the cost of verifying a token that the proxy has verified before. The first verification is not measured.
//!
//! Two proxies authorize the same requests with a path-based intention, and one of the intentions also requires a
//! token. The result is the difference in CPU time per request.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Result;

use super::super::application::{self, ApplicationProtocol, BenchCaller, CallTarget, MeshLoad};
use super::super::proxies::{KilledOnDrop, ProxyTestbed, pair_of};
use super::proxies::unused_address;
use crate::metrics::RowMetrics;
use crate::stopwatch::BenchStopwatch;

pub(super) const ROW: &str = "token";
/// Number of times that the measurement alternates between the two proxies, so that noise does not hide the small
/// difference.
const TURNS: u32 = 8;
const READY_LIMIT: Duration = Duration::from_secs(30);

/// An outbound and an inbound proxy. Only the inbound proxy is measured.
struct TokenPair {
    target: CallTarget,
    called: KilledOnDrop,
    _caller: KilledOnDrop,
}

impl TokenPair {
    async fn ready(testbed: &ProxyTestbed, needs_token: bool) -> Result<Self> {
        let host = 4 + u8::from(needs_token);
        let entry = unused_address(host, 20_001)?;
        let between = unused_address(host, 20_002)?;
        let mut called = pair_of(testbed, "called", between, testbed.application);
        called.env("PAIR_TOKENS", u8::from(needs_token).to_string());
        let called = testbed.spawn(&format!("token-called-{host}"), &mut called, Stdio::null())?;
        let called = KilledOnDrop(called);
        let mut caller = pair_of(testbed, "caller", entry, between);
        let caller = testbed.spawn(&format!("token-caller-{host}"), &mut caller, Stdio::null())?;
        let pair = Self {
            target: CallTarget {
                token: fs::read_to_string(testbed.path("token"))?.into(),
                ..CallTarget::new(entry, ApplicationProtocol::Http)
            },
            called,
            _caller: KilledOnDrop(caller),
        };
        let waited = BenchStopwatch::start();
        let answered = async || BenchCaller::call(&pair.target).await?.exchange().await;
        while let Err(error) = answered().await {
            if waited.elapsed() > READY_LIMIT {
                return Err(error.context("no answer within 30 s"));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(pair)
    }

    /// Measures the CPU time per request, in microseconds.
    async fn cpu(&self, time: Duration) -> Result<f64> {
        let load = MeshLoad::Long { connections: 16 };
        let pids = [self.called.0.id()];
        let metrics = application::run(load, self.target.clone(), time, &pids).await?;
        Ok(metrics.get("cpu_us_per_op").copied().unwrap_or_default())
    }
}

pub(super) async fn measure(testbed: &ProxyTestbed, time: Duration) -> Result<RowMetrics> {
    let without = TokenPair::ready(testbed, false).await?;
    let with = TokenPair::ready(testbed, true).await?;
    let mut without_token_us = 0.0;
    let mut with_token_us = 0.0;
    for _ in 0..TURNS {
        without_token_us += without.cpu(time / TURNS).await? / f64::from(TURNS);
        with_token_us += with.cpu(time / TURNS).await? / f64::from(TURNS);
    }
    Ok(RowMetrics::from([
        ("cpu_us_per_op", with_token_us),
        ("token_check_us", with_token_us - without_token_us),
    ]))
}
