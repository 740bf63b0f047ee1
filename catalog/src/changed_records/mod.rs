//! Determines which records a command changed, for the change feed shown to operators.

pub(crate) mod change;
pub(crate) mod probe;
pub(crate) mod rows;
