//! System calls that are identical on Linux and macOS.

mod files;
mod packet_info;
mod processes;
mod sockets;

pub use files::*;
pub use packet_info::*;
pub use processes::*;
pub use sockets::*;

/// System identification, as reported by `uname`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KernelNames {
    pub host_name: String,
    /// Version of the kernel.
    pub release: String,
    /// Architecture, such as `x86_64`.
    pub machine: String,
}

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
