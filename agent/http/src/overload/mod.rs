//! Limits and queues that keep the API responsive when it gets more requests than it can serve.

pub(crate) mod deferred_connection;
pub(crate) mod rates;
pub(crate) mod read_backlog;
pub(crate) mod response_memory;
pub(crate) mod waiting;
pub(crate) mod write_queue;
