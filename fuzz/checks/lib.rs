//! Checks of the fuzz targets: what must hold for any input of a parser. Each panics where it does not.
//!
//! One file for each crate that owns parsers. The tests of that crate run the same checks on the inputs in `corpus/`,
//! with `replay.rs`. `dns.rs` is a part of `weft_dns`, because the parsers of that crate are private.
//! `weft_proxy` has a second file, `http2.rs`.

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
pub use weft_dns::fuzz_checks as dns;
