//! The message that updates an agent's view.

use crate::record::{IndexRow, RecordMessage};

use super::ViewTableIndexes;

/// Approximate size of one part of a complete view, in bytes.
pub const VIEW_PART_BYTES: usize = 256 << 10;

/// A full view, one part of a full view, or a delta. Only additive changes to this message are allowed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ViewFrame {
    /// True if this frame starts a full view, which replaces the previous content once its last part has arrived.
    #[prost(bool, tag = "1")]
    pub whole: bool,
    /// True if another part follows. The index fields are only valid in the last part.
    #[prost(bool, tag = "2")]
    pub more: bool,
    /// Index of the state that the view was taken from.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// Restore epoch of the state that the view was taken from.
    #[prost(uint64, tag = "4")]
    pub restore_epoch: u64,
    /// Fingerprint of the view that this delta applies to, or 0 for a full view.
    #[prost(fixed64, tag = "5")]
    pub base: u64,
    /// Expected fingerprint of the view after applying this frame.
    #[prost(fixed64, tag = "6")]
    pub fingerprint: u64,
    /// Lower bound for the index of every query result.
    #[prost(uint64, tag = "7")]
    pub floor: u64,
    /// Result index for queries on missing rows.
    #[prost(uint64, tag = "8")]
    pub reaped: u64,
    /// Last-modified index of the nodes table, if the view includes that table.
    #[prost(uint64, tag = "9")]
    pub nodes: u64,
    /// Last-modified index of the services table, if the view includes that table.
    #[prost(uint64, tag = "10")]
    pub services: u64,
    /// Last-modified index of the coordinates table, if the view includes that table.
    #[prost(uint64, tag = "11")]
    pub coordinates: u64,
    /// The complete set of blocking query indexes for the view.
    #[prost(message, repeated, tag = "12")]
    pub indexes: Vec<IndexRow>,
    /// Rows that were added or changed.
    #[prost(message, repeated, tag = "13")]
    pub rows: Vec<RecordMessage>,
    /// Rows that were removed.
    #[prost(message, repeated, tag = "14")]
    pub gone: Vec<RemovedViewRow>,
}

/// The key of a row that was removed from the view.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RemovedViewRow {
    #[prost(enumeration = "super::RowKind", tag = "1")]
    pub kind: i32,
    /// First component of the key, case-folded.
    #[prost(string, tag = "2")]
    pub first: String,
    /// Second component of the key, case-folded. Empty for single-component keys.
    #[prost(string, tag = "3")]
    pub second: String,
}

impl ViewFrame {
    pub(super) fn numbers(&self) -> ViewTableIndexes {
        ViewTableIndexes {
            floor: self.floor,
            nodes: self.nodes,
            services: self.services,
            coordinates: self.coordinates,
        }
    }
}
