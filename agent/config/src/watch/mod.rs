//! Watches, which repeat a blocking query and detect changes in its result.
//!
//! Covers the `watches` configuration format, the queries, change detection and retry backoff. The caller sends the
//! requests, sleeps and invokes the handlers.
//!
//! See "Watches" in the Consul docs.

mod backoff;
mod change_detector;
mod definition;
mod plan;

pub use backoff::WatchBackoff;
pub use change_detector::{
    ANSWER_MAX_BYTES, ChangeDetector, QUERY_TIMEOUT, WatchResponseError, WatchUpdate,
};
pub use definition::{WatchDefinition, WatchHandler};
pub use plan::{WatchParameters, WatchPlan, WatchPlanError, WatchRequest};
