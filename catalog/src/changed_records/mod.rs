//! What a command has changed, for the feed of changes that operators read.

pub(crate) mod change;
pub(crate) mod probe;
pub(crate) mod rows;
