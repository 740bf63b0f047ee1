//! `weft snapshot save`.
//!
//! Older archives are removed only after the new archive has been verified and stored.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt as _;
use serde_json::json;
use weft_base::durable_file;
use weft_base::platform;
use weft_cli::client::{self, AgentHttpClient, ClientArgs};
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::{self, note};
use weft_cli::progress::TransferProgress;
use weft_diagnostics::SnapshotRunStatus;
use weft_discovery::S3Url;
use weft_proto::clock::{Clock, SystemClock};
use weft_server::ArchiveMeta;

use super::archive_file::{
    ArchiveFile, TEMPORARY_FILE, failed, verify_archive, verify_restorable_archive,
};
use super::bucket::{self, ArchiveBucket, S3Args, S3EncryptionArgs};
use super::location::ArchiveLocation;
use super::stored_archives::{self, ArchiveName};

#[derive(clap::Args)]
pub(super) struct SnapshotSaveArgs {
    /// Path of the archive, - for standard output, or a URL such as s3://backups/weft/; in a directory, or under a URL that ends with a slash, the archive's name contains a timestamp
    file: PathBuf,
    /// Also test that the archive can be restored; after an upload, also download the archive and compare it
    #[arg(long)]
    verify: bool,
    /// Keep this number of archives in the directory or under the prefix, and remove older ones after saving
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Write the time, the destination and any error to this file, for monitoring
    #[arg(
        long,
        value_name = "FILE",
        env = "WEFT_SNAPSHOT_STATUS_FILE",
        hide_env_values = true
    )]
    status_file: Option<PathBuf>,
    #[command(flatten)]
    s3: S3Args,
    #[command(flatten)]
    encryption: S3EncryptionArgs,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: &SnapshotSaveArgs) -> CliResult {
    let location =
        ArchiveLocation::parse(&args.file, args.s3.is_used() || args.encryption.is_used());
    let destination = location.as_ref().ok().map(ToString::to_string);
    let result = location.and_then(|location| {
        weft_cli::with_client(&args.client, |client| save(client, location, args))
    });
    let Some(file) = &args.status_file else {
        return result;
    };
    let error = result.as_ref().err().map(ToString::to_string);
    let status = SnapshotRunStatus::new(SystemClock::new().wall(), destination, error.as_deref());
    let written = durable_file::write(file, status.to_json().as_bytes())
        .map_err(|error| failed("writing the status file", file, &error));
    if let (Err(_), Err(unwritten)) = (&result, &written) {
        note!("{unwritten}");
    }
    result.and(written)
}

async fn save(
    client: AgentHttpClient,
    location: ArchiveLocation,
    args: &SnapshotSaveArgs,
) -> CliResult {
    match location {
        ArchiveLocation::Bucket(url) => save_to_bucket(&client, &url, args).await,
        ArchiveLocation::Path(path) if path.is_dir() => {
            save_to_directory(&client, &path, args).await
        }
        _ if args.keep.is_some() => Err(CliFailure::usage(format!(
            "-keep needs a directory, and {} is not one",
            args.file.display()
        ))),
        ArchiveLocation::Path(file) => {
            let aside = file.with_extension("unverified");
            let meta = save_to_file(&client, &aside, &file, args.verify).await?;
            let result = json!({"file": file, "index": meta.index, "removed": [], "done": "saved"});
            output::print_result(client.format(), saved_message(&meta), result)
        }
        ArchiveLocation::Stream => save_to_output(&client, args.verify).await,
    }
}

fn saved_message(meta: &ArchiveMeta) -> String {
    format!("Saved and verified snapshot to index {}", meta.index)
}

async fn save_to_directory(
    client: &AgentHttpClient,
    directory: &Path,
    args: &SnapshotSaveArgs,
) -> CliResult {
    let name = ArchiveName::at(SystemClock::new().wall());
    let file = directory.join(name.as_str());
    // Use a fixed temporary name, so that interrupted downloads are overwritten instead of accumulating.
    let aside = directory.join("weft.unverified");
    let meta = save_to_file(client, &aside, &file, args.verify).await?;
    let mut removed = Vec::new();
    if let Some(keep) = args.keep {
        let archives = stored_archives::in_directory(directory)?;
        for archive in stored_archives::expired(&archives, &name, keep) {
            let old = directory.join(archive.name.as_str());
            std::fs::remove_file(&old).map_err(|error| failed("removing", &old, &error))?;
            removed.push(old);
        }
    }
    let result = json!({"file": file, "index": meta.index, "removed": removed, "done": "saved"});
    output::print_result(client.format(), saved_message(&meta), result)
}

/// Downloads a snapshot to `aside`, verifies it, and then renames it to `file`.
async fn save_to_file(
    client: &AgentHttpClient,
    aside: &Path,
    file: &Path,
    must_restore: bool,
) -> Result<ArchiveMeta, CliFailure> {
    let downloaded = download(client, &ArchiveFile::at(aside), must_restore).await;
    let result = downloaded.and_then(|meta| {
        platform::rename(aside, file).map_err(|error| failed("naming", file, &error))?;
        Ok(meta)
    });
    result.inspect_err(|_| {
        let _ = std::fs::remove_file(aside);
    })
}

async fn save_to_bucket(
    client: &AgentHttpClient,
    url: &S3Url,
    args: &SnapshotSaveArgs,
) -> CliResult {
    if args.keep.is_some() && !url.is_prefix() {
        return Err(bucket::needs_prefix("-keep", url));
    }
    // Invalid settings and missing credentials are reported before the servers produce a snapshot.
    let mut bucket = ArchiveBucket::open(url, &args.s3, &args.encryption).await?;
    let name = ArchiveName::at(SystemClock::new().wall());
    let archive = ArchiveFile::temporary(TEMPORARY_FILE)?;
    let meta = download(client, &archive, args.verify).await?;
    let saved = bucket.store(&archive, &name, args.verify).await?;
    let removed = match args.keep {
        Some(keep) => bucket.remove_expired(&name, keep).await?,
        None => Vec::new(),
    };
    output::print_result(
        client.format(),
        format!("{} as {saved}", saved_message(&meta)),
        json!({"file": saved.to_string(), "index": meta.index, "removed": removed, "done": "saved"}),
    )
}

/// Saves a snapshot to standard output. Nothing is written until the whole archive has been verified.
async fn save_to_output(client: &AgentHttpClient, must_restore: bool) -> CliResult {
    if io::stdout().is_terminal() {
        return Err(CliFailure::usage(
            "standard output is a terminal: redirect it to a file, and run kubectl exec without -t",
        ));
    }
    let archive = ArchiveFile::temporary(TEMPORARY_FILE)?;
    let meta = download(client, &archive, must_restore).await?;
    let mut out = io::stdout().lock();
    // Treat a closed pipe as an error here, because the backup would be incomplete.
    io::copy(&mut archive.reader()?, &mut out)
        .and_then(|_| io::Write::flush(&mut out))
        .map_err(|error| failed("writing", Path::new("standard output"), &error))?;
    note!("{}", saved_message(&meta));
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

async fn receive(archive: &ArchiveFile, body: &mut hyper::body::Incoming) -> CliResult {
    use tokio::io::AsyncWriteExt;
    let aside = &archive.shown;
    let mut out = tokio::fs::File::from_std(archive.writer()?);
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
    // `sync_all` does not report the failure of the last write.
    out.flush()
        .await
        .map_err(|error| failed("writing", aside, &error))?;
    out.sync_all()
        .await
        .map_err(|error| failed("writing", aside, &error))
}
