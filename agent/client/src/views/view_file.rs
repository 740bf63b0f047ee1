//! The on-disk format of a view: a full snapshot of its content, followed by subsequent changes.
//!
//! A file consists of a magic number, a SHA-256 digest and protobuf fields. The fields of [`StoredView`] come first and
//! are covered by the digest. Each batch of changes is appended as one more field. Version 0.1 treats a file with
//! appended changes as corrupt, so it never uses outdated content.
//!
//! This module performs no I/O.

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use sha2::{Digest as _, Sha256};
use weft_catalog::CatalogState;
use weft_catalog::view::{ViewFrame, ViewTopic};
use weft_proto::v1;

const MAGIC: &[u8; 8] = b"weftvw1\n";
const HEADER_BYTES: usize = MAGIC.len() + 32;
/// Field number of [`AppendedBatch::sealed`].
const BATCH_FIELD: u32 = 4;

#[derive(Clone, PartialEq, prost::Message)]
struct StoredView {
    #[prost(message, optional, tag = "1")]
    topic: Option<v1::ViewTopic>,
    #[prost(message, optional, tag = "2")]
    frame: Option<ViewFrame>,
    #[prost(uint64, tag = "3")]
    as_of_millis: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AppendedBatch {
    /// Encoded [`StoredChanges`], prefixed with a separate digest.
    #[prost(bytes = "vec", tag = "4")]
    sealed: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoredChanges {
    /// Encoded [`ViewFrame`]s, exactly as received from the server.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    frames: Vec<Bytes>,
    #[prost(uint64, tag = "2")]
    as_of_millis: u64,
}

/// A view as it was read from its file.
pub(super) struct DecodedView {
    pub(super) topic: ViewTopic,
    pub(super) state: CatalogState,
    /// Time at which the view was last in sync with the servers, in Unix milliseconds.
    pub(super) as_of_millis: u64,
    /// Size of the file, excluding appended changes.
    pub(super) content_bytes: usize,
    /// True if the file ends in a torn or corrupt batch, so that later changes were lost.
    pub(super) is_torn: bool,
}

/// Encodes a view file that contains `state` and no appended changes.
pub(super) fn encode_content(
    topic: &ViewTopic,
    state: &CatalogState,
    as_of_millis: u64,
) -> Vec<u8> {
    let stored = StoredView {
        topic: Some(topic.to_wire()),
        frame: Some(state.view_frame()),
        as_of_millis,
    };
    with_digest(&stored.encode_to_vec())
}

/// Encodes a batch of changes for appending to a view file.
pub(super) fn encode_changes(frames: Vec<Bytes>, as_of_millis: u64) -> Vec<u8> {
    let sealed = with_digest(
        &StoredChanges {
            frames,
            as_of_millis,
        }
        .encode_to_vec(),
    );
    AppendedBatch { sealed }.encode_to_vec()
}

/// Decodes a view file, applying all changes up to the first corrupt batch. Returns `None` if the base content is
/// corrupt.
pub(super) fn decode(file: &[u8]) -> Option<DecodedView> {
    let mut rest = file.get(HEADER_BYTES..)?;
    while let Some((..BATCH_FIELD, length)) = first_field(rest) {
        rest = &rest[length..];
    }
    let content_bytes = file.len() - rest.len();
    let stored = StoredView::decode(verified(&file[..content_bytes])?).ok()?;
    let mut view = DecodedView {
        topic: ViewTopic::from_wire(&stored.topic?)?,
        state: CatalogState::default()
            .with_view_frame(stored.frame?)
            .ok()?
            .0,
        as_of_millis: stored.as_of_millis,
        content_bytes,
        is_torn: false,
    };
    while let Some((BATCH_FIELD, length)) = first_field(rest)
        && view.apply(&rest[..length]).is_some()
    {
        rest = &rest[length..];
    }
    view.is_torn = !rest.is_empty();
    Some(view)
}

impl DecodedView {
    fn apply(&mut self, batch: &[u8]) -> Option<()> {
        let changes =
            StoredChanges::decode(verified(&AppendedBatch::decode(batch).ok()?.sealed)?).ok()?;
        for frame in changes.frames {
            self.state = self
                .state
                .with_view_frame(ViewFrame::decode(frame).ok()?)
                .ok()?
                .0;
        }
        self.as_of_millis = changes.as_of_millis;
        Some(())
    }
}

/// Returns the field number and encoded length of the first protobuf field, or `None` if the field is truncated.
fn first_field(bytes: &[u8]) -> Option<(u32, usize)> {
    let mut rest = bytes;
    let (number, wire_type) = decode_key(&mut rest).ok()?;
    skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
    Some((number, bytes.len() - rest.len()))
}

pub(super) fn with_digest(body: &[u8]) -> Vec<u8> {
    [MAGIC, Sha256::digest(body).as_slice(), body].concat()
}

/// Verifies and strips the header added by [`with_digest`]. Returns `None` if the digest does not match.
pub(super) fn verified(bytes: &[u8]) -> Option<&[u8]> {
    let (header, body) = bytes.split_at_checked(HEADER_BYTES)?;
    (header.strip_prefix(MAGIC)? == Sha256::digest(body).as_slice()).then_some(body)
}
