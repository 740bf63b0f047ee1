//! `weft snapshot save|restore|inspect|verify`.

use std::fs::File;
use std::io::{self, IsTerminal as _, Seek as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use http::Method;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use indicatif::HumanBytes;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use weft_base::platform;
use weft_catalog::snapshot::SnapshotError;
use weft_cli::client::{self, AgentHttpClient, ClientArgs, RequestBody};
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::{self, FormatArgs, OutputFormat, note, row};
use weft_cli::progress::TransferProgress;
use weft_proto::clock::{Clock, SystemClock, rfc3339};
use weft_server::{
    ArchiveMeta, KeyGrouping, RecordStats, collect_snapshot_stats, inspect_archive, scratch_file,
    verify_restorable,
};

/// Chunk size for reading an archive file.
const CHUNK_BYTES: usize = 256 * 1024;
/// Default for `-kvdepth`: the number of path segments by which keys are grouped.
const KEY_DEPTH: usize = 2;
/// Path argument that selects standard input or standard output.
const STANDARD_STREAM: &str = "-";
/// Maximum size of an archive on standard input.
const INPUT_BYTES_MAX: u64 = 16 << 30;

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
    /// Replace the state of the servers with a snapshot archive
    #[command(
        after_help = "Examples:\n  weft snapshot restore backup.snap\n  weft snapshot restore -http-addr=10.0.0.1:8500 backup.snap"
    )]
    Restore(SnapshotRestoreArgs),
    /// Save the state of the servers to a file
    #[command(
        after_help = "Examples:\n  weft snapshot save backup.snap\n  weft snapshot save -verify -keep=14 /var/backups/weft"
    )]
    Save(SnapshotSaveArgs),
    /// Test that an archive can be restored, in memory and without a cluster
    #[command(
        after_help = "Examples:\n  weft snapshot verify backup.snap\n  weft snapshot verify -o json backup.snap"
    )]
    Verify(SnapshotVerifyArgs),
}

#[derive(clap::Args)]
struct SnapshotSaveArgs {
    /// Path of the archive, or - for standard output; if the path is a directory, the file name contains a timestamp
    file: PathBuf,
    /// Also test that the archive can be restored
    #[arg(long)]
    verify: bool,
    /// Keep this number of archives in the directory, and remove older ones after saving
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct SnapshotVerifyArgs {
    /// Path of the archive, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(clap::Args)]
struct SnapshotRestoreArgs {
    /// Restore even if the servers lack the recovery key; the mesh then gets a new root CA
    #[arg(long)]
    without_keys: bool,
    /// Path of the archive, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct SnapshotInspectArgs {
    /// Path of the archive, or - for standard input
    file: PathBuf,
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
    format: FormatArgs,
}

pub(crate) fn run(args: SnapshotArgs) -> CliResult {
    match args.what {
        SnapshotSubcommand::Inspect(args) => inspect(&args),
        SnapshotSubcommand::Restore(args) => weft_cli::with_client(&args.client, |client| {
            restore(client, &args.file, args.without_keys)
        }),
        SnapshotSubcommand::Save(args) => {
            weft_cli::with_client(&args.client, |client| save(client, &args))
        }
        SnapshotSubcommand::Verify(args) => verify(&args),
    }
}

fn failed(what: &str, path: &Path, error: &dyn std::fmt::Display) -> CliFailure {
    with_import_hint(CliFailure::new(
        CliExit::Negative,
        format!("Error {what} {}: {error}", path.display()),
    ))
}

/// Adds a hint about `weft migrate import` if the archive is intact but was not written by weft. The error is matched
/// by its message, because restore errors are returned by the server as strings.
fn with_import_hint(failure: CliFailure) -> CliFailure {
    if failure
        .to_string()
        .contains(&SnapshotError::Magic.to_string())
    {
        return failure
            .hint("if this is a snapshot of Consul, `weft migrate import FILE` reads it");
    }
    failure
}

/// A snapshot archive backed by a file, so that it can be read more than once.
struct ArchiveFile {
    path: PathBuf,
    /// Name shown in messages.
    shown: PathBuf,
    /// Open handle that keeps an unnamed temporary file alive.
    copy: Option<File>,
}

impl ArchiveFile {
    fn at(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            shown: path.to_owned(),
            copy: None,
        }
    }

    /// Wraps an unnamed temporary file. Because the file is unlinked, an interrupted command leaves no secrets on disk.
    fn temporary(copy: File, shown: &str) -> Self {
        Self {
            path: platform::path_of_open_file(&copy),
            shown: shown.into(),
            copy: Some(copy),
        }
    }

    /// Rewinds the archive and returns the path to open for the next read.
    fn rewound_path(&self) -> &Path {
        // On macOS, reopening an open file by path shares its offset, so rewind first. If rewinding fails, the reader
        // reports a corrupt archive.
        if let Some(mut copy) = self.copy.as_ref() {
            let _ = copy.rewind();
        }
        &self.path
    }

    /// Returns the archive for a path argument. For `-`, copies standard input to a temporary file.
    fn of_argument(file: &Path) -> Result<Self, CliFailure> {
        if file.as_os_str() != STANDARD_STREAM {
            return Ok(Self::at(file));
        }
        if io::stdin().is_terminal() {
            return Err(CliFailure::usage(
                "standard input is a terminal: redirect it from the archive, and run kubectl exec with -i and without -t",
            ));
        }
        let shown = "standard input";
        let uncopied = |error: io::Error| failed("copying", Path::new(shown), &error);
        let mut copy = scratch_file().map_err(uncopied)?;
        let mut input = io::Read::take(io::stdin(), INPUT_BYTES_MAX);
        match io::copy(&mut input, &mut copy).map_err(uncopied)? {
            0 => Err(CliFailure::usage(
                "standard input is empty; kubectl exec and docker exec need -i",
            )),
            INPUT_BYTES_MAX => Err(CliFailure::usage(format!(
                "standard input has {} or more: specify a file instead",
                HumanBytes(INPUT_BYTES_MAX)
            ))),
            _ => Ok(Self::temporary(copy, shown)),
        }
    }
}

/// Prefix and suffix of the file names that `save` generates.
const GENERATED_NAME_PARTS: (&str, &str) = ("weft-", ".snap");

/// Downloads a snapshot to a temporary `.unverified` file, verifies it, and then renames it to the final path.
async fn save(client: AgentHttpClient, args: &SnapshotSaveArgs) -> CliResult {
    let is_stream = args.file.as_os_str() == STANDARD_STREAM;
    let folder = !is_stream && args.file.is_dir();
    if args.keep.is_some() && !folder {
        return Err(CliFailure::usage(format!(
            "-keep needs a directory, and {} is not one",
            args.file.display()
        )));
    }
    if is_stream {
        return save_to_output(&client, args.verify).await;
    }
    let file = if folder {
        // Replace colons, which cause problems in file names. The resulting names still sort chronologically.
        let now = rfc3339(SystemClock::new().wall()).replace([':', '.'], "-");
        args.file
            .join([GENERATED_NAME_PARTS.0, &now, GENERATED_NAME_PARTS.1].concat())
    } else {
        args.file.clone()
    };
    // Use a fixed temporary name within a directory, so that interrupted downloads are overwritten instead of
    // accumulating.
    let aside = if folder {
        args.file.join("weft.unverified")
    } else {
        file.with_extension("unverified")
    };
    let downloaded = download(&client, &ArchiveFile::at(&aside), args.verify).await;
    let result = downloaded.and_then(|meta| {
        std::fs::rename(&aside, &file).map_err(|error| failed("naming", &file, &error))?;
        Ok(meta)
    });
    let meta = result.inspect_err(|_| {
        let _ = std::fs::remove_file(&aside);
    })?;
    let removed = match args.keep {
        Some(keep) => remove_older(&args.file, keep as usize)?,
        None => Vec::new(),
    };
    output::print_result(
        client.format(),
        format!("Saved and verified snapshot to index {}", meta.index),
        json!({"file": file, "index": meta.index, "removed": removed, "done": "saved"}),
    )
}

/// Saves a snapshot to standard output. Nothing is written until the whole archive has been verified.
async fn save_to_output(client: &AgentHttpClient, must_restore: bool) -> CliResult {
    if io::stdout().is_terminal() {
        return Err(CliFailure::usage(
            "standard output is a terminal: redirect it to a file, and run kubectl exec without -t",
        ));
    }
    let shown = "a temporary file";
    let uncreated = |error: io::Error| failed("creating", Path::new(shown), &error);
    let mut copy = scratch_file().map_err(uncreated)?;
    let archive = ArchiveFile::temporary(copy.try_clone().map_err(uncreated)?, shown);
    let meta = download(client, &archive, must_restore).await?;
    let mut out = io::stdout().lock();
    // Treat a closed pipe as an error here, because the backup would be incomplete.
    copy.rewind()
        .and_then(|()| io::copy(&mut copy, &mut out))
        .and_then(|_| io::Write::flush(&mut out))
        .map_err(|error| failed("writing", Path::new("standard output"), &error))?;
    note!("Saved and verified snapshot to index {}", meta.index);
    Ok(())
}

/// Downloads a snapshot to `archive` and verifies it. If `must_restore` is set, also tests that the snapshot can be
/// restored.
async fn download(
    client: &AgentHttpClient,
    archive: &ArchiveFile,
    must_restore: bool,
) -> Result<ArchiveMeta, CliFailure> {
    let nothing = client::complete_body(Bytes::new());
    let mut body = client
        .open(Method::GET, "/v1/snapshot", &[], nothing)
        .await?;
    receive(archive, &mut body).await?;
    if must_restore {
        Ok(verify_restorable_archive(archive)?.0)
    } else {
        verify_archive(archive)
    }
}

/// Deletes all but the `keep` newest archives in `folder`. Only files with names generated by `save` are considered.
fn remove_older(folder: &Path, keep: usize) -> Result<Vec<PathBuf>, CliFailure> {
    let unread = |error| failed("reading", folder, &error);
    let mut all = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(unread)? {
        let entry = entry.map_err(unread)?;
        let name = entry.file_name();
        if let Some(name) = name.to_str()
            && name.starts_with(GENERATED_NAME_PARTS.0)
            && name.ends_with(GENERATED_NAME_PARTS.1)
        {
            all.push(entry.path());
        }
    }
    all.sort();
    all.truncate(all.len().saturating_sub(keep));
    for old in &all {
        std::fs::remove_file(old).map_err(|error| failed("removing", old, &error))?;
    }
    Ok(all)
}

fn verify(args: &SnapshotVerifyArgs) -> CliResult {
    let archive = ArchiveFile::of_argument(&args.file)?;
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
            "file": args.file,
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

/// Like [`verify_archive`], but also restores the full state in memory, as a server would.
fn verify_restorable_archive(
    archive: &ArchiveFile,
) -> Result<(ArchiveMeta, weft_catalog::RowCounts), CliFailure> {
    verify_restorable(archive.rewound_path())
        .map_err(|error| failed("restoring snapshot:", &archive.shown, &error))
}

async fn receive(archive: &ArchiveFile, body: &mut hyper::body::Incoming) -> CliResult {
    use tokio::io::AsyncWriteExt;
    let aside = &archive.shown;
    // Create the file with owner-only permissions, because the archive contains secrets.
    let mut out = tokio::fs::OpenOptions::from(platform::private_file())
        .write(true)
        .create(true)
        .truncate(true)
        .open(archive.rewound_path())
        .await
        .map_err(|error| failed("creating", aside, &error))?;
    let mut progress = TransferProgress::new("snapshot save", None);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            CliFailure::new(
                CliExit::Unreachable,
                format!("the connection to the agent failed: {error}; nothing was saved"),
            )
        })?;
        if let Ok(data) = frame.into_data() {
            out.write_all(&data)
                .await
                .map_err(|error| failed("writing", aside, &error))?;
            progress.add(data.len() as u64);
        }
    }
    progress.finish();
    out.sync_all()
        .await
        .map_err(|error| failed("writing", aside, &error))
}

async fn restore(client: AgentHttpClient, file: &Path, without_keys: bool) -> CliResult {
    let archive = ArchiveFile::of_argument(file)?;
    // Verify the archive first, so that a corrupt archive is never uploaded.
    verify_archive(&archive)?;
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
    let query: Vec<_> = without_keys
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

/// Reads the whole archive, verifies its checksums, and returns its metadata.
fn verify_archive(archive: &ArchiveFile) -> Result<ArchiveMeta, CliFailure> {
    inspect_archive(archive.rewound_path())
        .map_err(|error| failed("verifying snapshot:", &archive.shown, &error))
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
    let archive = ArchiveFile::of_argument(&args.file)?;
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
