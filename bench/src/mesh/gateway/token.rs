//! Measures the verification of a token that the proxy has verified before.
//!
//! Two proxies decide about the same requests by an intention with a path. That of one of them requires a token, too. The
//! result is the difference of their CPU times for a request.
//!
//! Owns: this row. Never: measures the first verification of a token.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Result;

use super::super::application::{self, ApplicationProtocol, BenchCaller, CallTarget, MeshLoad};
use super::super::proxies::{KilledOnDrop, ProxyTestbed, pair_of};
use super::proxies::own_address;
use crate::figures::RowFigures;
use crate::stopwatch::BenchStopwatch;

pub(super) const ROW: &str = "token";
/// The two proxies take turns this often, because the difference is small.
const TURNS: u32 = 8;
const READY_LIMIT: Duration = Duration::from_secs(30);

/// A pair of proxies. Only the called one counts.
struct TokenPair {
    target: CallTarget,
    called: KilledOnDrop,
    _caller: KilledOnDrop,
}

impl TokenPair {
    async fn ready(site: &ProxyTestbed, needs_token: bool) -> Result<Self> {
        let host = 4 + u8::from(needs_token);
        let entry = own_address(host, 20_001)?;
        let between = own_address(host, 20_002)?;
        let mut called = pair_of(site, "called", between, site.application);
        called.env("PAIR_TOKENS", u8::from(needs_token).to_string());
        let called = site.spawn(&format!("token-called-{host}"), &mut called, Stdio::null())?;
        let called = KilledOnDrop(called);
        let mut caller = pair_of(site, "caller", entry, between);
        let caller = site.spawn(&format!("token-caller-{host}"), &mut caller, Stdio::null())?;
        let pair = Self {
            target: CallTarget {
                token: fs::read_to_string(site.path("token"))?.into(),
                ..(entry, ApplicationProtocol::Http).into()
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

    /// CPU time for a request, in microseconds.
    async fn cpu(&self, time: Duration) -> Result<f64> {
        let load = MeshLoad::Long { connections: 16 };
        let pids = [self.called.0.id()];
        let figures = application::run(load, self.target.clone(), time, &pids).await?;
        Ok(figures.get("cpu_us_per_op").copied().unwrap_or_default())
    }
}

pub(super) async fn measure(site: &ProxyTestbed, time: Duration) -> Result<RowFigures> {
    let without = TokenPair::ready(site, false).await?;
    let with = TokenPair::ready(site, true).await?;
    let mut least = 0.0;
    let mut most = 0.0;
    for _ in 0..TURNS {
        least += without.cpu(time / TURNS).await? / f64::from(TURNS);
        most += with.cpu(time / TURNS).await? / f64::from(TURNS);
    }
    Ok(RowFigures::from([
        ("cpu_us_per_op", most),
        ("token_check_us", most - least),
    ]))
}
