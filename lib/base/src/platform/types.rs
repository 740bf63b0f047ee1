//! Types shared by all platform implementations.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::{Pid, Signal};

/// An address of a network interface. An interface with several addresses has several entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterfaceAddress {
    /// Name of the interface, such as `eth0`.
    pub name: String,
    pub address: IpAddr,
    /// Prefix length of the network, in bits.
    pub prefix: u8,
    /// Whether the interface is administratively up.
    pub up: bool,
    /// The interface's flags, as a bitmask of [`link_flags`].
    pub link_flags: u32,
    /// Whether the interface has a default route for this address family.
    pub has_default_route: bool,
}

/// Network interface flags. All platforms use the values of Linux's `IFF_…` constants.
pub mod link_flags {
    pub const UP: u32 = 1;
    pub const BROADCAST: u32 = 2;
    pub const LOOPBACK: u32 = 8;
    pub const POINT_TO_POINT: u32 = 0x10;
    pub const MULTICAST: u32 = 0x1000;
}

/// A listening TCP socket, which may belong to any process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpListenerInfo {
    pub address: SocketAddr,
    /// Id of the user who opened the socket.
    pub user: u32,
    /// The socket's inode, as returned by [`open_sockets`](super::open_sockets).
    pub inode: u64,
}

/// A running process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessInfo {
    pub pid: Pid,
    pub parent: Option<Pid>,
    /// File name of the executable. Empty if the current user cannot inspect the process.
    pub program_name: String,
    pub has_terminal: bool,
    /// Whether the process is in its terminal's foreground process group.
    pub is_in_foreground: bool,
    /// The process's signal masks, or `None` if the platform does not report them.
    pub signals: Option<SignalHandling>,
}

/// The signals that a process blocks, ignores and catches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SignalHandling {
    pub blocked: SignalMask,
    pub ignored: SignalMask,
    pub caught: SignalMask,
}

/// A set of signals, with signal 1 in the lowest bit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SignalMask(pub u64);

impl SignalMask {
    #[must_use]
    pub fn contains(self, signal: Signal) -> bool {
        self.0 & (1 << (signal.as_raw() - 1)) != 0
    }
}

/// The working directory, environment and credentials of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessContext {
    pub directory: PathBuf,
    /// Environment variables, in the form `NAME=value`.
    pub environment: Vec<String>,
    pub user: u32,
    pub group: u32,
}

/// The namespaces that another process shares with the current process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SharedNamespaces {
    pub network: bool,
    pub mounts: bool,
}

/// Memory usage of the current process. A field is `None` if the platform does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    pub resident_bytes: Option<u64>,
    pub virtual_bytes: Option<u64>,
}

/// Key-value properties of a processor, as in Linux's `/proc/cpuinfo`.
pub type ProcessorInfo = BTreeMap<String, String>;

/// System identification, as reported by `uname`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KernelNames {
    pub host_name: String,
    /// Version of the kernel.
    pub release: String,
    /// Architecture, such as `x86_64`.
    pub machine: String,
}

/// Identifies a file by device and inode, independently of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileIdentity {
    pub device: u64,
    pub inode: u64,
}

/// Size and usage of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSystemSpace {
    pub total_bytes: u64,
    /// Free space, excluding the blocks reserved for root.
    pub available_bytes: u64,
    pub used_bytes: u64,
    pub inodes: u64,
    pub free_inodes: u64,
}

/// When TCP probes an idle connection, and how many probes may fail before the connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepaliveProbes {
    pub idle: Duration,
    pub interval: Duration,
    pub retries: u32,
}

/// The shell that suggested commands are quoted for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShellSyntax {
    Posix,
    PowerShell,
}

/// A message to the service manager that has started this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceNotification<'a> {
    /// Startup or a reload has finished, with an optional status line.
    Ready(Option<&'a str>),
    /// Startup has finished, and this process replaces the service's main process.
    ReadyAsMainProcess,
    /// Startup needs more time.
    StillStarting {
        status: &'a str,
        for_micros: u32,
    },
    Reloading,
    Status(&'a str),
    Stopping,
    WatchdogPing,
}

/// The default locations of the agent's files on Windows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceDirectories {
    pub root: PathBuf,
    pub config: PathBuf,
    pub data: PathBuf,
    pub logs: PathBuf,
    pub log_file: PathBuf,
    /// Contains the cause of the service's last failure.
    pub failure_file: PathBuf,
}

impl ServiceDirectories {
    #[must_use]
    pub fn below(root: PathBuf) -> Self {
        let logs = root.join("logs");
        Self {
            config: root.join("config"),
            data: root.join("data"),
            log_file: logs.join("weft.log"),
            failure_file: logs.join("last-failure.txt"),
            logs,
            root,
        }
    }
}

/// The command line and account of a Windows service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowsServiceSpec {
    pub program: PathBuf,
    pub arguments: Vec<OsString>,
    pub account: String,
}

/// The state of a Windows service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SystemServiceState {
    Running,
    Stopped,
    Paused,
    StartPending,
    StopPending,
    ContinuePending,
    PausePending,
}
