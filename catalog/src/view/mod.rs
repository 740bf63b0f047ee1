//! Views are subsets of the state that servers replicate to client agents (ADR 16).
//!
//! A view is a small [`CatalogState`](crate::CatalogState) with the rows and indexes needed by the reads of one
//! [`ViewTopic`], so those reads return the same results on an agent as on a server. The rows are selected
//! automatically, by tracing the reads on the full state and collecting the rows of the traced topics. Secrets are
//! omitted, namely the mesh CA's private keys and the tokens of prepared queries.
//!
//! [`ViewSlice`] is the sending side, which holds a view's content and encodes its changes. [`ViewFrame`] is the
//! message that the receiving side applies. The caller is responsible for sending frames, waiting for changes and
//! retaining earlier slices.

mod apply_frame;
mod frame;
mod row;
mod slice;
mod topic;

pub use apply_frame::ViewError;
pub use frame::{RemovedViewRow, VIEW_PART_BYTES, ViewFrame};
pub use slice::{VIEW_TOPICS_MAX, ViewChange, ViewSlice};
pub use topic::{TOPIC_NAME_BYTES_MAX, ViewTopic};

use crate::digest::WordHasher;
use crate::record::IndexRow;

/// Kinds of rows in a view, in the order in which they are inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum RowKind {
    /// The kind is not set, or was added in a newer version.
    Unspecified = 0,
    Node = 1,
    Check = 2,
    /// A service instance.
    Service = 3,
    ConfigEntry = 4,
    PreparedQuery = 5,
    Coordinate = 6,
    /// The mesh's CA without its private keys.
    MeshCa = 7,
    /// A peered cluster without its secrets.
    Peering = 8,
}

const KINDS: usize = 9;
/// Number of row kinds that are always included in a fingerprint. Kinds added later are only included if the view has
/// such rows, so that older agents compute the same fingerprint.
const FIRST_KINDS: usize = 8;

/// Sum of a view's row digests for each [`RowKind`].
type ViewDigestSums = [u64; KINDS];

/// Table indexes copied from the full state, which reads on a view return as their result index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ViewTableIndexes {
    floor: u64,
    nodes: u64,
    services: u64,
    coordinates: u64,
}

/// Computes the fingerprint of a view. Equal content has the same fingerprint on servers and agents. The fingerprint
/// detects accidental divergence, but not tampering.
fn fingerprint(sums: &ViewDigestSums, numbers: &ViewTableIndexes, indexes: &[IndexRow]) -> u64 {
    let mut fold = WordHasher::new();
    for (kind, word) in sums.iter().enumerate() {
        if kind < FIRST_KINDS || *word != 0 {
            fold.word(*word);
        }
    }
    for word in [
        numbers.floor,
        numbers.nodes,
        numbers.services,
        numbers.coordinates,
    ] {
        fold.word(word);
    }
    for row in indexes {
        fold.word(u64::from(row.table.unsigned_abs()));
        fold.bytes(&row.key);
        fold.word(row.index);
    }
    // Zero is reserved to mean "no content".
    fold.finish().max(1)
}
