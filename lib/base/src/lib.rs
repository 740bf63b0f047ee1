//! Small utilities shared by many crates.
//!
//! This crate contains no weft-specific domain logic, reads no clocks and spawns no tasks.

pub mod address;
mod backoff;
mod boolean;
pub mod durable_file;
mod excerpt;
mod hcl_string;
pub mod json_keys;
mod log_throttle;
mod millis;
mod nearest_name;
pub mod platform;
mod plural;
mod rate_limit;
mod shell;
pub mod terminal;
pub mod text_encoding;
pub mod url;

pub use backoff::{Backoff, jittered};
pub use boolean::{BOOLEAN_VALUES, parse_bool};
pub use excerpt::excerpt;
pub use hcl_string::hcl_string;
pub use log_throttle::LogThrottle;
pub use millis::saturating_millis;
pub use nearest_name::{edit_distance, likely_edits, nearest_name};
pub use plural::counted;
pub use rate_limit::{RateBucket, RequestPace};
pub use shell::{ShellCommand, shell_comment, shell_word};
