//! Invariant checks for the fuzz targets. Each check must hold for any parser input and panics otherwise.
//!
//! There are one or two files per crate that contains parsers. That crate's tests run the same checks on the inputs in
//! `corpus/`, using `replay.rs`. If the parsers are private, the file is compiled as a module of their crate and
//! re-exported here.

pub mod catalog;
pub mod cli;
pub mod config;
pub mod gossip;
pub mod http2;
pub mod identity;
#[path = "../mutators/mod.rs"]
pub mod mutators;
pub mod proto;
pub mod proxy;
pub mod raft;
pub mod server;
pub mod states;
pub mod view_pair;
pub mod views;
pub use weft_dns::fuzz_checks as dns;
pub use weft_http::fuzz_checks as api;
pub use weft_local::fuzz_checks as registration_log;
pub use weft_raft::fuzz_checks as raft_frames;
pub use weft_server::fuzz_checks as peers;
