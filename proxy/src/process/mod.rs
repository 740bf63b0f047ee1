//! Runs a node's proxies in a separate process, which outlives the agent that configures it (ADR 22).
//!
//! The agent connects to the process's control socket and sends each new snapshot. The process stores the last snapshot
//! and returns it to the next agent. If the process runs a different build of weft than the agent, the agent first
//! requests a replacement: the process starts the agent's build, which takes over the sockets and the snapshot. If the
//! replacement fails, the old process remains in use and ignores unknown message fields.
//!
//! This module contains the message framing (`proto/control.proto`), the main loop ([`serve()`]), takeover without
//! closing connections (`takeover`, `fd_passing`), log forwarding (`log_forwarding`), and the agent's side of the
//! connection ([`ProxyProcessClient`], [`start()`]).
//!
//! `weft_mesh` decides when to start or replace a process. Snapshots are applied by the same
//! [`data_plane`](crate::data_plane) that runs inside an agent.

mod client;
mod endpoint_changes;
mod fd_passing;
mod frames;
mod log_forwarding;
mod serve;
mod start;
mod takeover;
#[cfg(test)]
mod tests;

pub use client::{InheritedState, ProxyProcessClient, ProxyProcessInfo};
pub use log_forwarding::{FIELDS, packed_fields};
pub use serve::{ControlSocketSource, serve};
pub use start::{ProxyProcessOptions, start};

use std::path::Path;

use weft_base::platform::{self, FileIdentity};

/// Returns a string that identifies the executable file at `program`. The string differs between builds, and between
/// copies of the same build.
///
/// Returns an empty string if the file does not exist.
#[must_use]
pub fn build(program: &Path) -> String {
    let (Ok(FileIdentity { device, inode }), Ok(program)) =
        (FileIdentity::at(program), std::fs::metadata(program))
    else {
        return String::new();
    };
    let (seconds, nanoseconds) = platform::modification_time(&program);
    format!(
        "{device:x}-{inode:x}-{seconds:x}.{nanoseconds:x}-{:x}",
        program.len()
    )
}
