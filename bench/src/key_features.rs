//! Benchmarks for incremental watches, TTLs and pages, beside the corresponding requests of etcd.
//!
//! Watches and pages are measured under a small and a large prefix, because their cost must not depend on the size of
//! the prefix. An earlier build of weft lacks these features, so only its memory per key is measured.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::cluster::BenchCluster;
use crate::grpc::{self, GrpcCall};
use crate::http::{self, BenchConnection};
use crate::load::{self, LoadSettings, LoadTally};
use crate::metrics::{EARLIER, RowMetrics};
use crate::peer::SystemKind;
use crate::procfs;
use crate::rows::{self, RowSink};
use crate::stopwatch::BenchStopwatch;

/// The number of keys under each of the two prefixes.
const PREFIX_SIZES: [u64; 2] = [100, 100_000];
const PAGE_ROWS: u64 = 100;
/// Long enough that no key expires during a run.
const TTL_SECONDS: u64 = 3_600;
/// Number of keys that the TTL rows write, and of etcd's leases for them.
const TTL_KEYS: u64 = 1_000;
/// Field numbers in etcd's `WatchRequest`, `WatchCreateRequest` and `WatchResponse`.
const WATCH_CREATE: u8 = 1;
const WATCH_KEY: u8 = 1;
const WATCH_RANGE_END: u8 = 2;
const WATCH_EVENTS: u64 = 11;

pub(crate) async fn rows(cluster: &BenchCluster, time: Duration, found: RowSink<'_>) -> Result<()> {
    let leader = rows::leader(cluster).await?;
    found("keys.memory".to_owned(), fill(cluster, leader).await?);
    if cluster.name() == EARLIER {
        return Ok(());
    }
    let kind = cluster.kind;
    let load = |connections| LoadSettings {
        target: cluster.client(leader),
        connections,
        time,
        pids: cluster.pids(),
    };
    for size in PREFIX_SIZES {
        found(
            format!("keys.watch.{size}"),
            watch(kind, &load(1), size).await?,
        );
        found(
            format!("keys.changes.{size}"),
            read_changes(kind, &load(1), size).await?,
        );
        found(
            format!("keys.page.{size}"),
            read_page(kind, &load(1), size).await?,
        );
    }
    if kind == SystemKind::Etcd {
        grant_leases(cluster.client(leader)).await?;
    }
    let put = load::run(&load(64), move |n, out| put_with_ttl(kind, out, n)).await?;
    found("keys.ttl.put.64".to_owned(), put);
    let renew = load::run(&load(64), move |n, out| renew(kind, out, n)).await?;
    found("keys.ttl.renew.64".to_owned(), renew);
    Ok(())
}

fn prefix(size: u64) -> String {
    format!("of-{size}/")
}

/// Returns the first key after all keys of the prefix, which etcd needs as the end of a range.
fn prefix_end(size: u64) -> String {
    format!("of-{size}0")
}

/// Writes the keys of both prefixes, and measures the servers' memory for each key of the large prefix.
async fn fill(cluster: &BenchCluster, leader: usize) -> Result<RowMetrics> {
    let [small, large] = PREFIX_SIZES;
    let pids = cluster.pids();
    rows::fill_prefix(cluster, leader, &prefix(small), small, 64).await?;
    let before = procfs::memory_sum(&pids)?.anon_kib;
    rows::fill_prefix(cluster, leader, &prefix(large), large, 64).await?;
    let grown_kib = procfs::memory_sum(&pids)?.anon_kib.saturating_sub(before);
    #[expect(
        clippy::cast_precision_loss,
        reason = "sizes and counts far below 2^52"
    )]
    let bytes = (grown_kib * 1024) as f64 / large as f64 / pids.len() as f64;
    Ok(RowMetrics::from([("anon_bytes_per_key", bytes)]))
}

/// Measures a write together with its delivery to one watcher of the prefix.
async fn watch(kind: SystemKind, load: &LoadSettings, size: u64) -> Result<RowMetrics> {
    let tally = Rc::new(LoadTally::default());
    let local = tokio::task::LocalSet::new();
    let target = load.target;
    let mut watcher = local
        .run_until(PrefixWatcher::open(kind, target, size))
        .await?;
    let mut writer = BenchConnection::open(target).await?;
    let counts = Rc::clone(&tally);
    local.spawn_local(async move {
        let mut request = Vec::new();
        while !counts.over.get() {
            let key = format!("{}00000", prefix(size));
            kind.put(&mut request, &key, &rows::value(counts.number() + 1));
            let clock = BenchStopwatch::start();
            let (received, written) =
                tokio::join!(watcher.next_change(), writer.exchange(&request));
            counts.record(
                clock.elapsed(),
                received.is_ok() && written.is_ok_and(|status| status == 200),
            );
        }
    });
    load::measure(local, &tally, load).await
}

enum PrefixWatcher {
    Weft {
        connection: BenchConnection,
        prefix: String,
        since: u64,
    },
    Etcd(GrpcCall),
}

impl PrefixWatcher {
    async fn open(kind: SystemKind, target: SocketAddr, size: u64) -> Result<Self> {
        if kind != SystemKind::Etcd {
            return Ok(Self::Weft {
                connection: BenchConnection::open(target).await?,
                prefix: prefix(size),
                since: current_index(kind, target).await?,
            });
        }
        let range = [
            grpc::field(WATCH_KEY, prefix(size).as_bytes()),
            grpc::field(WATCH_RANGE_END, prefix_end(size).as_bytes()),
        ];
        let create = grpc::field(WATCH_CREATE, &range.concat());
        let stream = TcpStream::connect(target).await?;
        stream.set_nodelay(true)?;
        let mut call = GrpcCall::open(stream, "/etcdserverpb.Watch/Watch", &create).await?;
        call.receive().await?;
        Ok(Self::Etcd(call))
    }

    /// Waits for the next response, which must contain exactly one key.
    async fn next_change(&mut self) -> Result<()> {
        let keys = match self {
            Self::Etcd(call) => grpc::contents(&call.receive().await?, WATCH_EVENTS).len(),
            Self::Weft {
                connection,
                prefix,
                since,
            } => {
                let mut request = Vec::new();
                let path =
                    format!("/v1/kv/{prefix}?recurse&deletions&since={since}&index={since}&stale");
                http::request(&mut request, "GET", &path, b"");
                connection.exchange(&request).await?;
                *since = connection.index().context("a response without an index")?;
                count_keys(connection.body())
            }
        };
        ensure!(keys == 1, "a change with {keys} keys");
        Ok(())
    }
}

/// Returns weft's index or etcd's revision.
async fn current_index(kind: SystemKind, target: SocketAddr) -> Result<u64> {
    let mut connection = BenchConnection::open(target).await?;
    let mut request = Vec::new();
    if kind == SystemKind::Etcd {
        etcd_request(
            &mut request,
            "/v3/kv/range",
            &json!({"key": STANDARD.encode("none")}),
        );
        connection.exchange(&request).await?;
        let response: Value = serde_json::from_slice(connection.body())?;
        return Ok(response["header"]["revision"]
            .as_str()
            .context("no revision")?
            .parse()?);
    }
    http::request(&mut request, "GET", "/v1/kv/none?count", b"");
    connection.exchange(&request).await?;
    connection.index().context("a response without an index")
}

/// Measures only the read that finds one changed key, without the write that dominates the cost of a watch.
async fn read_changes(kind: SystemKind, load: &LoadSettings, size: u64) -> Result<RowMetrics> {
    let since = current_index(kind, load.target).await?;
    let mut request = Vec::new();
    kind.put(&mut request, &format!("{}00001", prefix(size)), "changed");
    BenchConnection::open(load.target)
        .await?
        .exchange(&request)
        .await?;
    if kind == SystemKind::Etcd {
        etcd_range(&mut request, size, json!({"min_mod_revision": since + 1}));
    } else {
        let path = format!(
            "/v1/kv/{}?recurse&deletions&since={since}&stale",
            prefix(size)
        );
        http::request(&mut request, "GET", &path, b"");
    }
    repeat(load, request, 1).await
}

async fn read_page(kind: SystemKind, load: &LoadSettings, size: u64) -> Result<RowMetrics> {
    let mut request = Vec::new();
    if kind == SystemKind::Etcd {
        etcd_range(&mut request, size, json!({"limit": PAGE_ROWS}));
    } else {
        let path = format!("/v1/kv/{}?recurse&per_page={PAGE_ROWS}&stale", prefix(size));
        http::request(&mut request, "GET", &path, b"");
    }
    repeat(load, request, usize::try_from(PAGE_ROWS)?).await
}

/// Checks that the response to `request` has the expected number of keys, and measures the request.
async fn repeat(load: &LoadSettings, request: Vec<u8>, expected_keys: usize) -> Result<RowMetrics> {
    let mut connection = BenchConnection::open(load.target).await?;
    let status = connection.exchange(&request).await?;
    let keys = count_keys(connection.body());
    ensure!(
        keys == expected_keys,
        "status {status}, with {keys} keys instead of {expected_keys}"
    );
    load::run(load, move |_, out| out.clone_from(&request)).await
}

/// Counts the entries in a JSON response of either system.
fn count_keys(body: &[u8]) -> usize {
    let field = br#""key":"#;
    body.windows(field.len())
        .filter(|part| part.eq_ignore_ascii_case(field))
        .count()
}

/// Creates one lease for each key, because a lease is etcd's unit of renewal.
async fn grant_leases(target: SocketAddr) -> Result<()> {
    let mut connection = BenchConnection::open(target).await?;
    let mut request = Vec::new();
    for lease in 1..=TTL_KEYS {
        etcd_request(
            &mut request,
            "/v3/lease/grant",
            &json!({"ID": lease, "TTL": TTL_SECONDS}),
        );
        let status = connection.exchange(&request).await?;
        ensure!(status == 200, "lease {lease}: status {status}");
    }
    Ok(())
}

fn put_with_ttl(kind: SystemKind, out: &mut Vec<u8>, number: u64) {
    let lease = number % TTL_KEYS + 1;
    let key = format!("ttl/{lease}");
    let value = rows::value(number);
    if kind == SystemKind::Etcd {
        let body =
            json!({"key": STANDARD.encode(key), "value": STANDARD.encode(value), "lease": lease});
        etcd_request(out, "/v3/kv/put", &body);
    } else {
        http::request(
            out,
            "PUT",
            &format!("/v1/kv/{key}?ttl={TTL_SECONDS}s"),
            value.as_bytes(),
        );
    }
}

fn renew(kind: SystemKind, out: &mut Vec<u8>, number: u64) {
    let lease = number % TTL_KEYS + 1;
    if kind == SystemKind::Etcd {
        etcd_request(out, "/v3/lease/keepalive", &json!({"ID": lease}));
    } else {
        http::request(out, "PUT", &format!("/v1/kv/ttl/{lease}?renew"), b"");
    }
}

/// Builds a stale read of a prefix, with the further `options`.
fn etcd_range(out: &mut Vec<u8>, size: u64, mut options: Value) {
    options["key"] = STANDARD.encode(prefix(size)).into();
    options["range_end"] = STANDARD.encode(prefix_end(size)).into();
    options["serializable"] = true.into();
    etcd_request(out, "/v3/kv/range", &options);
}

fn etcd_request(out: &mut Vec<u8>, path: &str, body: &Value) {
    http::request(out, "POST", path, body.to_string().as_bytes());
}
