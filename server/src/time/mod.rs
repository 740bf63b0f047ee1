//! What a server knows about time: its own clock, that of the log, and when it had a quorum.

pub(crate) mod agent_ticks;
pub(crate) mod agreed_clock;
pub(crate) mod cluster_time;
pub(crate) mod quorum_history;
