//! Views: the parts of the state that certain reads need, which servers send to client agents (ADR 16).
//!
//! A view is a small [`CatalogState`](crate::CatalogState): it has the rows that the reads of its [`ViewTopic`] depend
//! on, and the indexes they return, so that these reads have the same result on the view as on a server. The rows are
//! not listed by hand: the reads are run on the full state with a trace, and the view consists of the rows behind the
//! traced topics. Secrets are left out: the private keys of the mesh's CA, and the tokens of prepared queries.
//!
//! Owns: topics, [`ViewSlice`] (the sending side: the content of a view, and its changes in encoded form), and
//! [`ViewFrame`] (the message, and how the receiving side applies it).
//! Never: sends, waits, or keeps more than one slice.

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
    /// Not set, or of a newer version.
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
/// The kinds that are in every fingerprint. A later one only counts if the view has such rows, so that older agents
/// compute the same fingerprint.
const FIRST_KINDS: usize = 8;

/// Sums of the digests of a view's rows, by [`RowKind`].
type ViewDigestSums = [u64; KINDS];

/// Numbers of the full state that reads on a view return.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ViewTableIndexes {
    floor: u64,
    nodes: u64,
    services: u64,
    coordinates: u64,
}

/// Fingerprint of a view's content: equal content has equal fingerprints on servers and agents. It detects accidental
/// differences, not manipulation.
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
    // 0 stands for "no content".
    fold.finish().max(1)
}
