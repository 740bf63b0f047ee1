//! Stores, lists and fetches archives in S3-compatible storage.

use std::io::{Read as _, Write as _};
use std::path::Path;

use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::note;
use weft_cli::progress::TransferProgress;
use weft_discovery::{
    DiscoveryError, S3Addressing, S3Client, S3Download, S3Encryption, S3Error, S3Options,
    S3RefusalKind, S3Url,
};

use super::archive_file::{ArchiveFile, TEMPORARY_FILE, failed};
use super::stored_archives::{self, ArchiveName, NAME_PREFIX, StoredArchive};

const AMAZON_ENDPOINT: &str = "https://s3.{region}.{domain}";
const HELP_HEADING: &str = "S3";

// Credentials have no flags, because other users of the machine can read a process's arguments.
#[derive(clap::Args)]
pub(super) struct S3Args {
    /// URL of S3-compatible storage; by default, Amazon S3. Credentials are found as in the AWS CLI [env: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL]
    #[arg(long = "s3-endpoint", value_name = "URL", help_heading = HELP_HEADING)]
    endpoint: Option<String>,
    /// Region of the bucket [env: AWS_REGION, AWS_DEFAULT_REGION]
    #[arg(long = "s3-region", value_name = "REGION", help_heading = HELP_HEADING)]
    region: Option<String>,
    /// Where requests name the bucket: path, virtual (in the host name) or auto [env: WEFT_S3_ADDRESSING]
    #[arg(long = "s3-addressing", value_name = "STYLE", help_heading = HELP_HEADING)]
    addressing: Option<S3Addressing>,
    /// PEM file of the storage's private CA [env: AWS_CA_BUNDLE]
    #[arg(id = "s3_ca_file", long = "s3-ca-file", value_name = "FILE", help_heading = HELP_HEADING)]
    ca_file: Option<String>,
}

impl S3Args {
    pub(super) const fn is_used(&self) -> bool {
        self.endpoint.is_some()
            || self.region.is_some()
            || self.addressing.is_some()
            || self.ca_file.is_some()
    }
}

#[derive(clap::Args, Default)]
pub(super) struct S3EncryptionArgs {
    /// Server-side encryption: AES256 or aws:kms; by default, the bucket's setting applies [env: WEFT_S3_ENCRYPTION]
    #[arg(long = "s3-encryption", value_name = "KIND", help_heading = HELP_HEADING)]
    encryption: Option<S3Encryption>,
    /// ID, alias or ARN of the KMS key; implies aws:kms [env: WEFT_S3_KMS_KEY]
    #[arg(long = "s3-kms-key", value_name = "KEY", help_heading = HELP_HEADING)]
    kms_key: Option<String>,
}

impl S3EncryptionArgs {
    pub(super) const fn is_used(&self) -> bool {
        self.encryption.is_some() || self.kms_key.is_some()
    }
}

/// Copies an archive to a temporary file. For a prefix, selects the newest archive.
pub(super) fn fetch(url: &S3Url, args: &S3Args) -> Result<ArchiveFile, CliFailure> {
    with_bucket(url, args, async |bucket| {
        let object = if url.is_prefix() {
            bucket.newest().await?
        } else {
            url.clone()
        };
        let archive = ArchiveFile::temporary(&object.to_string())?;
        let mut out = archive.writer()?;
        let unwritten = |error| failed("writing", Path::new(TEMPORARY_FILE), &error);
        bucket
            .download(&object, |part| out.write_all(part).map_err(unwritten))
            .await?;
        Ok(archive)
    })
}

/// Returns the archives under a prefix, the oldest first.
pub(super) fn list(prefix: &S3Url, args: &S3Args) -> Result<Vec<StoredArchive>, CliFailure> {
    with_bucket(prefix, args, async |bucket| {
        bucket
            .archives()
            .await
            .map_err(|error| s3_failure(&format!("Error listing {prefix}"), &error))
    })
}

/// Returns the error for a URL that names an object, although `feature` needs a prefix.
pub(super) fn needs_prefix(feature: &str, url: &S3Url) -> CliFailure {
    CliFailure::usage(format!(
        "{feature} needs a prefix, and {url} names an object"
    ))
    .hint(format!("the URL of a prefix ends with a slash: {url}/"))
}

/// Runs `work` on a new runtime, for commands that only read from the bucket.
fn with_bucket<T>(
    url: &S3Url,
    args: &S3Args,
    work: impl AsyncFnOnce(&mut ArchiveBucket) -> Result<T, CliFailure>,
) -> Result<T, CliFailure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliFailure::new(CliExit::Internal, format!("cannot start: {error}")))?;
    runtime.block_on(async {
        work(&mut ArchiveBucket::open(url, args, &S3EncryptionArgs::default()).await?).await
    })
}

/// The object or the prefix that a command's argument names, with a client for its bucket.
pub(super) struct ArchiveBucket {
    client: S3Client,
    url: S3Url,
}

impl ArchiveBucket {
    pub(super) async fn open(
        url: &S3Url,
        args: &S3Args,
        encryption: &S3EncryptionArgs,
    ) -> Result<Self, CliFailure> {
        let options = S3Options {
            amazon_endpoint: AMAZON_ENDPOINT.to_owned(),
            endpoint: args.endpoint.clone(),
            region: args.region.clone(),
            addressing: args.addressing,
            ca_file: args.ca_file.clone(),
            encryption: encryption.encryption,
            kms_key: encryption.kms_key.clone(),
        };
        let context = weft_agent::cloud_join::system_context();
        let client = S3Client::new(context, &options, url.bucket())
            .await
            .map_err(|error| s3_failure(&format!("Error accessing {url}"), &error))?;
        Ok(Self {
            client,
            url: url.clone(),
        })
    }

    /// Uploads `archive`, and returns its URL. `name` applies only under a prefix. With `must_compare`, also downloads
    /// the object and compares it with `archive`.
    pub(super) async fn store(
        &mut self,
        archive: &ArchiveFile,
        name: &ArchiveName,
        must_compare: bool,
    ) -> Result<S3Url, CliFailure> {
        let object = if self.url.is_prefix() {
            self.url.join(name.as_str())
        } else {
            self.url.clone()
        };
        let mut reader = archive.reader()?;
        let size_bytes = reader
            .metadata()
            .map_err(|error| failed("reading", &archive.shown, &error))?
            .len();
        let mut progress = TransferProgress::new("snapshot upload", Some(size_bytes));
        let uploaded = self
            .client
            .upload(object.key(), &mut reader, size_bytes, &mut |bytes| {
                progress.add(bytes)
            })
            .await;
        progress.finish();
        if let Err(error) = uploaded {
            let mut what = format!("Error uploading {object}");
            if matches!(error, S3Error::NotEncrypted(_)) {
                what = format!("{what}, which {}", self.discard(&object).await);
            }
            return Err(s3_failure(&what, &error));
        }
        if must_compare && !self.has_content(&object, archive).await? {
            let outcome = self.discard(&object).await;
            return Err(CliFailure::new(
                CliExit::Negative,
                format!(
                    "Error verifying {object}, which {outcome}: the storage returns other data than was uploaded"
                ),
            ));
        }
        Ok(object)
    }

    /// Removes a faulty upload, so that it does not count as the newest backup. Returns the outcome, for a message.
    async fn discard(&mut self, object: &S3Url) -> &'static str {
        // Under a name that the user has chosen, the object may already be another program's upload.
        if self.url.is_prefix() && self.client.delete(object.key()).await.is_ok() {
            "was removed again"
        } else {
            "remains in the bucket"
        }
    }

    async fn has_content(
        &mut self,
        object: &S3Url,
        archive: &ArchiveFile,
    ) -> Result<bool, CliFailure> {
        let reader = archive.reader()?;
        let next_bytes = |count: u64| {
            let mut bytes = Vec::new();
            (&reader)
                .take(count)
                .read_to_end(&mut bytes)
                .map_err(|error| failed("reading", &archive.shown, &error))?;
            Ok::<_, CliFailure>(bytes)
        };
        let mut is_equal = true;
        let compare = |part: &[u8]| {
            is_equal &= next_bytes(part.len() as u64)? == part;
            Ok(())
        };
        self.download(object, compare).await?;
        Ok(is_equal && next_bytes(1)?.is_empty())
    }

    /// Passes each part of an object to `consume`.
    async fn download(
        &mut self,
        object: &S3Url,
        mut consume: impl FnMut(&[u8]) -> CliResult,
    ) -> CliResult {
        let unread = |error| s3_failure(&format!("Error downloading {object}"), &error);
        let mut download = S3Download::new(object.key());
        let mut next = self.client.next_part(&mut download).await.map_err(unread)?;
        let mut progress = TransferProgress::new("snapshot download", download.size_bytes());
        while let Some(part) = next {
            consume(&part)?;
            progress.add(part.len() as u64);
            next = self.client.next_part(&mut download).await.map_err(unread)?;
        }
        progress.finish();
        Ok(())
    }

    /// Applies the retention after the archive `saved` was stored under the prefix. Returns the removed URLs.
    pub(super) async fn remove_expired(
        &mut self,
        saved: &ArchiveName,
        keep: u32,
    ) -> Result<Vec<String>, CliFailure> {
        let stored = format!("Saved {}", self.url.join(saved.as_str()));
        let archives = self.archives().await.map_err(|error| {
            s3_failure(&format!("{stored}, but cannot list older archives"), &error)
        })?;
        if !archives.iter().any(|archive| archive.name == *saved) {
            return Err(CliFailure::new(
                CliExit::Negative,
                format!(
                    "{stored}, but the storage does not list it, so no older archive was removed"
                ),
            ));
        }
        let mut removed = Vec::new();
        for archive in stored_archives::expired(&archives, saved, keep) {
            let old = self.url.join(archive.name.as_str());
            self.client.delete(old.key()).await.map_err(|error| {
                s3_failure(&format!("{stored}, but cannot remove {old}"), &error)
            })?;
            removed.push(old.to_string());
        }
        Ok(removed)
    }

    async fn newest(&mut self) -> Result<S3Url, CliFailure> {
        let archives = self
            .archives()
            .await
            .map_err(|error| s3_failure(&format!("Error listing {}", self.url), &error))?;
        let Some(newest) = archives.last() else {
            let message = format!("there is no archive under {}", self.url);
            let hint = "for an archive that `weft snapshot save` has not named, pass its full URL";
            return Err(CliFailure::new(CliExit::NotFound, message).hint(hint));
        };
        note!("Using the newest archive, {}", newest.location);
        Ok(self.url.join(newest.name.as_str()))
    }

    /// Returns the archives that are directly under the prefix, the oldest first.
    async fn archives(&mut self) -> Result<Vec<StoredArchive>, S3Error> {
        let objects = self.client.list(self.url.join(NAME_PREFIX).key()).await?;
        let mut archives: Vec<StoredArchive> = objects
            .iter()
            .filter_map(|object| {
                let name = ArchiveName::parse(object.key.strip_prefix(self.url.key())?)?;
                Some(StoredArchive {
                    location: self.url.join(name.as_str()).to_string(),
                    name,
                    size_bytes: object.size_bytes,
                })
            })
            .collect();
        archives.sort();
        // A key that is repeated on two pages must not count twice towards the retention.
        archives.dedup_by(|a, b| a.name == b.name);
        Ok(archives)
    }
}

fn s3_failure(what: &str, error: &S3Error) -> CliFailure {
    let failure = CliFailure::new(exit_code(error), format!("{what}: {error}"));
    match error.remedy() {
        Some(remedy) => failure.hint(remedy),
        None => failure,
    }
}

const fn exit_code(error: &S3Error) -> CliExit {
    match error {
        S3Error::Setting(_) => CliExit::Usage,
        S3Error::Unreachable { .. }
        | S3Error::Environment(DiscoveryError::Unreachable { .. } | DiscoveryError::TimedOut(_)) => {
            CliExit::Unreachable
        }
        S3Error::Environment(DiscoveryError::Refused { .. }) => CliExit::Denied,
        S3Error::Environment(_) => CliExit::Config,
        S3Error::Refused { kind, .. } => match kind {
            S3RefusalKind::NoBucket | S3RefusalKind::NoObject => CliExit::NotFound,
            S3RefusalKind::UnknownAccessKey
            | S3RefusalKind::WrongSignature
            | S3RefusalKind::InvalidSession
            | S3RefusalKind::Denied(_) => CliExit::Denied,
            S3RefusalKind::WrongRegion(_) | S3RefusalKind::WrongClock(_) => CliExit::Config,
            S3RefusalKind::Replaced => CliExit::Conflict,
            S3RefusalKind::Unavailable => CliExit::Unreachable,
            S3RefusalKind::Unrecognized => CliExit::Negative,
        },
        _ => CliExit::Negative,
    }
}
