//! Timekeeping: the server's validated clock, cluster time, and the history of quorum outages.

pub(crate) mod agent_ticks;
pub(crate) mod agreed_clock;
pub(crate) mod cluster_time;
pub(crate) mod quorum_history;
