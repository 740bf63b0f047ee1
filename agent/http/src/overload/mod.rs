//! Limits and queues that keep the API responsive under overload.

pub(crate) mod deferred_connection;
pub(crate) mod rates;
pub(crate) mod read_backlog;
pub(crate) mod response_memory;
pub(crate) mod waiting;
pub(crate) mod write_metrics;
pub(crate) mod write_queue;
