//! Runs the proxies of a node in a process of their own, which outlives the agent that configures it (ADR 22).
//!
//! The agent connects to the control socket of the process and sends each new snapshot as a whole. The process stores
//! the last one, and returns it to the next agent. If the process runs another build of weft than the agent, the agent
//! first has it replaced: it starts the agent's build, which takes over its sockets and its snapshot. If that fails,
//! the old process stays in use, and ignores fields of messages that it does not know.
//!
//! Owns: the framing of the messages between the two (`proto/control.proto`), the process's main loop ([`serve()`]), the
//! takeover by a newer process without closing a connection (`takeover`, `fd_passing`), forwarding of its log to the
//! agent (`log_forwarding`), and the agent's side of the connection ([`ProxyProcessClient`], [`start()`]).
//! Never: decides when a process is started or replaced (`weft_mesh` does), or interprets a snapshot: the same
//! [`data_plane`](crate::data_plane) applies it as within an agent.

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

/// Identifies the file of a program: differs between builds, and between copies of the same build.
///
/// Empty if there is no file at `program`.
#[must_use]
pub fn build(program: &Path) -> String {
    let Ok(program) = std::fs::metadata(program) else {
        return String::new();
    };
    let FileIdentity { device, inode } = FileIdentity::of(&program);
    let (seconds, nanoseconds) = platform::modification_time(&program);
    format!(
        "{device:x}-{inode:x}-{seconds:x}.{nanoseconds:x}-{:x}",
        program.len()
    )
}
