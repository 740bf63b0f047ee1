//! The replicated state: applying the log to it, restoring it, and publishing it to readers.

pub(crate) mod fast_apply;
pub(crate) mod fsm;
pub(crate) mod parallel_restore;
pub(crate) mod published;
pub(crate) mod state_hashes;
