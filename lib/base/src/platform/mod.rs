//! Operating system abstraction layer (ADR 72).
//!
//! Other crates must not call operating system APIs directly, which `tools/tidy.py` enforces. Every platform provides
//! the same functions:
//!
//! | Module | Used by |
//! |---|---|
//! | `unix` | Linux and macOS, for calls that are identical on both |
//! | `linux` | Linux, for its fast paths and `/proc` |
//! | `portable` | macOS, and Linux with the cargo feature `portable` so that this code can be tested there |
//! | `macos` | macOS, for the few calls that override `portable` |
//! | `windows` | Windows (ADR 90) |
//!
//! A function returns `None` or [`std::io::ErrorKind::Unsupported`] if the platform cannot provide a value. Features
//! that are entirely unavailable on some platforms are listed in [`PlatformFeature`].

#[cfg(any(windows, test))]
mod access_list;
#[cfg(any(not(target_os = "linux"), feature = "portable", test))]
mod default_route;
mod features;
mod file_lock;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
mod listeners;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(all(unix, any(target_os = "macos", feature = "portable", test)))]
#[cfg_attr(
    not(any(target_os = "macos", feature = "portable")),
    allow(
        dead_code,
        unreachable_pub,
        unused_imports,
        reason = "compiled only so that every test run compares both implementations"
    )
)]
mod portable;
#[cfg(all(unix, test))]
mod tests;
mod types;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(not(any(target_os = "linux", target_os = "macos", windows)))]
compile_error!("weft supports only Linux, macOS and Windows: see docs/src/reference/platforms.md");

pub use features::{PlatformFeature, UnsupportedFeature};
pub use file_lock::FileLock;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
pub use listeners::{listen_tcp, listen_udp};
#[cfg(target_os = "macos")]
pub use macos::*;
#[cfg(all(target_os = "linux", feature = "portable"))]
pub use portable::*;
pub use types::*;
#[cfg(unix)]
pub use unix::*;
#[cfg(windows)]
pub use windows::*;

/// Whether this build lacks Linux's implementations, such as those based on `/proc` and netlink.
pub const IS_PORTABLE: bool = cfg!(any(not(target_os = "linux"), feature = "portable"));

/// Returns an unpredictable path for a temporary file in `dir`.
fn temporary_path(dir: &std::path::Path) -> std::io::Result<std::path::PathBuf> {
    use rand::TryRng as _;
    let number = rand::rngs::SysRng
        .try_next_u64()
        .map_err(std::io::Error::other)?;
    Ok(dir.join(format!(".weft-{number:016x}.tmp")))
}
