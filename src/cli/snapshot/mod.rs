//! `weft snapshot save|restore|inspect|verify|list`.

mod archive_file;
mod bucket;
mod location;
mod save;
mod stored_archives;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use http::Method;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use indicatif::HumanBytes;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use weft_cli::client::{AgentHttpClient, ClientArgs, RequestBody};
use weft_cli::failure::{CliFailure, CliResult};
use weft_cli::output::{self, FormatArgs, OutputFormat, note, row};
use weft_cli::progress::TransferProgress;
use weft_server::{KeyGrouping, RecordStats, collect_snapshot_stats};

use archive_file::{
    ArchiveFile, failed, verify_archive, verify_restorable_archive, with_import_hint,
};
use bucket::S3Args;
use location::{ArchiveLocation, STANDARD_STREAM};
use save::SnapshotSaveArgs;

/// Chunk size for reading an archive file.
const CHUNK_BYTES: usize = 256 * 1024;
/// Default for `-kvdepth`: the number of path segments by which keys are grouped.
const KEY_DEPTH: usize = 2;

/// Save and restore the state of the servers
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft snapshot save backup.snap\n  weft snapshot restore backup.snap"
)]
pub(crate) struct SnapshotArgs {
    #[command(subcommand)]
    what: SnapshotSubcommand,
}

#[derive(clap::Subcommand)]
enum SnapshotSubcommand {
    /// Verify an archive and show its statistics
    #[command(
        after_help = "Examples:\n  weft snapshot inspect backup.snap\n  weft snapshot inspect -kvdetails -kvdepth=1 backup.snap"
    )]
    Inspect(SnapshotInspectArgs),
    /// List the archives that save has named in a directory or under an S3 prefix
    #[command(after_help = "Examples:\n  weft snapshot list .\n  weft snapshot list -o json .")]
    List(SnapshotListArgs),
    /// Replace the state of the servers with a snapshot archive
    #[command(
        after_help = "Examples:\n  weft snapshot restore backup.snap\n  weft snapshot restore -http-addr=10.0.0.1:8500 backup.snap\n  weft snapshot restore s3://backups/weft/"
    )]
    Restore(SnapshotRestoreArgs),
    /// Save the state of the servers to a file or to S3-compatible storage
    #[command(
        after_help = "Examples:\n  weft snapshot save backup.snap\n  weft snapshot save -verify -keep=14 /var/backups/weft\n  weft snapshot save -verify -keep=14 s3://backups/weft/"
    )]
    Save(SnapshotSaveArgs),
    /// Test that an archive can be restored, in memory and without a cluster
    #[command(
        after_help = "Examples:\n  weft snapshot verify backup.snap\n  weft snapshot verify -o json backup.snap"
    )]
    Verify(SnapshotVerifyArgs),
}

#[derive(clap::Args)]
struct ArchiveSourceArgs {
    /// Path of the archive, - for standard input, or a URL such as s3://backups/weft/backup.snap; a URL that ends with a slash selects the newest archive under that prefix
    file: PathBuf,
    #[command(flatten)]
    s3: S3Args,
}

#[derive(clap::Args)]
struct SnapshotListArgs {
    /// A directory, or a prefix such as s3://backups/weft/
    location: PathBuf,
    #[command(flatten)]
    s3: S3Args,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(clap::Args)]
struct SnapshotVerifyArgs {
    #[command(flatten)]
    source: ArchiveSourceArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(clap::Args)]
struct SnapshotRestoreArgs {
    /// Restore even if the servers lack the recovery key; the mesh then gets a new root CA
    #[arg(long)]
    without_keys: bool,
    #[command(flatten)]
    source: ArchiveSourceArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct SnapshotInspectArgs {
    /// Show the number and size of keys
    #[arg(long)]
    kvdetails: bool,
    /// Number of slash-separated parts that group the keys; needs -kvdetails
    #[arg(long, value_name = "NUMBER")]
    kvdepth: Option<usize>,
    /// Only keys with this prefix; needs -kvdetails
    #[arg(long, value_name = "PREFIX")]
    kvfilter: Option<String>,
    #[command(flatten)]
    source: ArchiveSourceArgs,
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) fn run(args: SnapshotArgs) -> CliResult {
    match args.what {
        SnapshotSubcommand::Inspect(args) => inspect(&args),
        SnapshotSubcommand::List(args) => list(&args),
        SnapshotSubcommand::Restore(args) => {
            let archive = args.source.open()?;
            weft_cli::with_client(&args.client, |client| restore(client, &archive, &args))
        }
        SnapshotSubcommand::Save(args) => save::run(&args),
        SnapshotSubcommand::Verify(args) => verify(&args),
    }
}

impl ArchiveSourceArgs {
    /// Returns the archive. An archive on standard input or in a bucket is first copied to a temporary file.
    fn open(&self) -> Result<ArchiveFile, CliFailure> {
        match ArchiveLocation::parse(&self.file, self.s3.is_used())? {
            ArchiveLocation::Stream => ArchiveFile::from_standard_input(),
            ArchiveLocation::Path(path) => Ok(ArchiveFile::at(&path)),
            ArchiveLocation::Bucket(url) => bucket::fetch(&url, &self.s3),
        }
    }

    /// Returns the field `file` of the JSON output. For a prefix, this is the URL of the selected archive.
    fn resolved<'a>(&'a self, archive: &'a ArchiveFile) -> &'a Path {
        if self.file.as_os_str() == STANDARD_STREAM {
            &self.file
        } else {
            &archive.shown
        }
    }
}

fn list(args: &SnapshotListArgs) -> CliResult {
    let archives = match ArchiveLocation::parse(&args.location, args.s3.is_used())? {
        ArchiveLocation::Path(directory) => stored_archives::in_directory(&directory)?,
        ArchiveLocation::Bucket(url) if url.is_prefix() => bucket::list(&url, &args.s3)?,
        ArchiveLocation::Bucket(url) => return Err(bucket::needs_prefix("list", &url)),
        ArchiveLocation::Stream => {
            return Err(CliFailure::usage("list needs a directory or an S3 prefix"));
        }
    };
    if args.format.output == OutputFormat::Json {
        let objects = archives.iter().map(|archive| {
            json!({
                "file": archive.location,
                "saved_at": archive.name.saved_at(),
                "size": archive.size_bytes,
            })
        });
        return output::json(&objects.collect());
    }
    if archives.is_empty() {
        note!("There is no archive in {}", args.location.display());
        return Ok(());
    }
    let mut rows = vec![row(["Archive", "Saved", "Size"])];
    rows.extend(archives.iter().map(|archive| {
        let size = HumanBytes(archive.size_bytes).to_string();
        row([&archive.location, &archive.name.saved_at(), &size])
    }));
    output::table(&rows)
}

fn verify(args: &SnapshotVerifyArgs) -> CliResult {
    let archive = args.source.open()?;
    let (meta, counts) = verify_restorable_archive(&archive)?;
    let rows = [
        ("nodes", counts.nodes),
        ("instances of services", counts.instances),
        ("checks", counts.checks),
        ("keys", counts.kv_entries),
        ("sessions", counts.sessions),
        ("configuration entries", counts.config_entries),
        ("prepared queries", counts.prepared_queries),
    ];
    let namespaces = (counts.namespaces > 0).then_some(("namespaces", counts.namespaces));
    let rows: Vec<_> = rows.into_iter().chain(namespaces).collect();
    if args.format.output == OutputFormat::Json {
        let counts = rows
            .iter()
            .map(|(name, count)| (name.replace(' ', "_"), json!(count)));
        return output::json(&json!({
            "file": args.source.resolved(&archive),
            "index": meta.index,
            "restored": Value::Object(counts.collect()),
        }));
    }
    output::line(format!(
        "{} can be restored: the state at index {} has",
        archive.shown.display(),
        meta.index
    ))?;
    let rows: Vec<_> = rows
        .iter()
        .map(|(name, count)| row([name, &*count.to_string()]))
        .collect();
    output::table(&rows)
}

async fn restore(
    client: AgentHttpClient,
    archive: &ArchiveFile,
    args: &SnapshotRestoreArgs,
) -> CliResult {
    let file = args.source.resolved(archive);
    // Verify the archive first, so that a corrupt archive is never uploaded.
    verify_archive(archive)?;
    let size = std::fs::metadata(archive.rewound_path())
        .map_err(|error| failed("reading", file, &error))?
        .len();
    let input = tokio::fs::File::open(archive.rewound_path())
        .await
        .map_err(|error| failed("opening", file, &error))?;
    let progress = TransferProgress::new("snapshot restore", Some(size));
    let chunks =
        futures::stream::unfold((input, progress), |(mut input, mut progress)| async move {
            let mut chunk = vec![0; CHUNK_BYTES];
            match input.read(&mut chunk).await {
                Ok(0) => {
                    progress.finish();
                    None
                }
                Ok(length) => {
                    chunk.truncate(length);
                    progress.add(length as u64);
                    Some((Ok(Frame::data(Bytes::from(chunk))), (input, progress)))
                }
                Err(error) => Some((Err(error), (input, progress))),
            }
        });
    let body: RequestBody = StreamBody::new(chunks).boxed_unsync();
    let query: Vec<_> = args
        .without_keys
        .then_some(("without-keys", ""))
        .into_iter()
        .collect();
    let answer = client
        .open(Method::PUT, "/v1/snapshot", &query, body)
        .await
        .map_err(with_import_hint)?;
    // The response body is empty unless there are warnings about data that could not be restored.
    let answer = answer
        .collect()
        .await
        .map(|all| all.to_bytes())
        .unwrap_or_default();
    let answer: serde_json::Value = serde_json::from_slice(&answer).unwrap_or_default();
    let warnings: Vec<_> = answer["Warnings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|text| text.as_str())
        .collect();
    for warning in &warnings {
        note!("Warning: {warning}");
    }
    output::print_result(
        client.format(),
        "Restored snapshot",
        json!({"file": file, "done": "restored", "warnings": warnings}),
    )
}

impl SnapshotInspectArgs {
    fn grouping(&self) -> Result<Option<KeyGrouping>, CliFailure> {
        if !self.kvdetails && (self.kvdepth.is_some() || self.kvfilter.is_some()) {
            return Err(CliFailure::usage("-kvdepth and -kvfilter need -kvdetails"));
        }
        Ok(self.kvdetails.then(|| KeyGrouping {
            depth: self.kvdepth.unwrap_or(KEY_DEPTH).max(1),
            prefix: self.kvfilter.clone().unwrap_or_default(),
        }))
    }
}

fn inspect(args: &SnapshotInspectArgs) -> CliResult {
    let grouping = args.grouping()?;
    let archive = args.source.open()?;
    let snapshot_stats = collect_snapshot_stats(archive.rewound_path(), grouping.as_ref())
        .map_err(|error| failed("verifying snapshot:", &archive.shown, &error))?;
    let meta = &snapshot_stats.meta;
    let kinds = by_size(
        snapshot_stats
            .kinds
            .iter()
            .map(|(name, share)| (*name, *share)),
    );
    let keys = by_size(
        snapshot_stats
            .keys
            .iter()
            .map(|(name, share)| (name.as_str(), *share)),
    );
    let shown = [
        ("ID", json!(meta.id)),
        ("Size", json!(meta.size)),
        ("Index", json!(meta.index)),
        ("Term", json!(meta.term)),
        ("Version", json!(meta.version)),
    ];
    if args.format.output == OutputFormat::Json {
        let pairs = shown.map(|(name, value)| (name.to_owned(), value));
        let mut object = Value::Object(pairs.into_iter().collect());
        object["Stats"] = shares(&kinds);
        if args.kvdetails {
            object["StatsKV"] = shares(&keys);
        }
        return output::json(&object);
    }
    for (name, value) in &shown {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        output::line(format!("{name:<12} {text}"))?;
    }
    table("Type", &kinds)?;
    if args.kvdetails {
        table("Key", &keys)?;
    }
    Ok(())
}

/// Sorts by size, largest first.
fn by_size<'a>(
    shares: impl Iterator<Item = (&'a str, RecordStats)>,
) -> Vec<(&'a str, RecordStats)> {
    let mut all: Vec<_> = shares.collect();
    all.sort_by_key(|(name, share)| (std::cmp::Reverse(share.bytes), *name));
    all
}

fn shares(all: &[(&str, RecordStats)]) -> Value {
    let object = |(name, share): &(&str, RecordStats)| json!({"Name": name, "Count": share.count, "Sum": share.bytes});
    all.iter().map(object).collect()
}

fn table(what: &str, all: &[(&str, RecordStats)]) -> CliResult {
    let row_of = |name: &str, count: u64, bytes: u64| {
        row([name, &count.to_string(), &HumanBytes(bytes).to_string()])
    };
    let mut rows = vec![row([what, "Count", "Size"])];
    rows.extend(
        all.iter()
            .map(|(name, share)| row_of(name, share.count, share.bytes)),
    );
    let total = |part: fn(&RecordStats) -> u64| all.iter().map(|(_, share)| part(share)).sum();
    rows.push(row_of(
        "Total",
        total(|share| share.count),
        total(|share| share.bytes),
    ));
    output::line("")?;
    output::table(&rows)
}
