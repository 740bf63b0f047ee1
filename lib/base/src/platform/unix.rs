//! System calls that are identical on Linux and macOS.

mod commands;
mod files;
mod packet_info;
mod processes;
mod service;
mod sockets;

pub use commands::*;
pub use files::*;
pub use packet_info::*;
pub use processes::*;
pub use service::*;
pub use sockets::*;

use super::{KernelNames, ShellSyntax};

pub const SHELL_SYNTAX: ShellSyntax = ShellSyntax::Posix;

#[must_use]
pub fn kernel_names() -> KernelNames {
    let names = rustix::system::uname();
    KernelNames {
        host_name: names.nodename().to_string_lossy().into_owned(),
        release: names.release().to_string_lossy().into_owned(),
        machine: names.machine().to_string_lossy().into_owned(),
    }
}

#[must_use]
pub fn host_name() -> String {
    kernel_names().host_name
}
