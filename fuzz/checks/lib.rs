//! Checks of the fuzz targets: what must hold for any input of a parser. Each panics where it does not.
//!
//! One or two files for each crate that owns parsers. The tests of that crate run the same checks on the inputs in `corpus/`,
//! with `replay.rs`. Where the parsers are private, the file is a module of their crate, and is re-exported here.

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
