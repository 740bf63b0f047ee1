//! A client for one bucket of Amazon S3 or of compatible storage.
//!
//! Objects are transferred in parts, so memory use does not depend on their size, and a retry repeats only one part.
//! Redirects are not followed, and no error message contains a secret.
//!
//! See the Amazon S3 API reference.

mod client;
mod download;
mod error;
mod listing;
mod settings;
mod upload;
mod url;

pub use client::S3Client;
pub use download::S3Download;
pub use error::{S3Error, S3RefusalKind};
pub use listing::S3Object;
pub use settings::{S3Addressing, S3Encryption, S3Options};
pub use url::S3Url;

/// Size of each part of an upload or a download (8 MiB).
const PART_BYTES: u64 = 8 << 20;
/// Maximum size of an object (78 GiB), because S3 accepts at most 10,000 parts.
const OBJECT_BYTES_MAX: u64 = 10_000 * PART_BYTES;
