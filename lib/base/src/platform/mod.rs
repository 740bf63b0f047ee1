//! Operating system abstraction layer (ADR 72).
//!
//! Other crates must not call operating system APIs directly, which `tools/tidy.py` enforces. Every platform provides
//! the same functions:
//!
//! | Module | Used by |
//! |---|---|
//! | `unix` | all builds, for calls that are identical on Linux and macOS |
//! | `linux` | Linux, for its fast paths and `/proc` |
//! | `portable` | macOS, and Linux with the cargo feature `portable` so that this code can be tested there |
//! | `macos` | macOS, for the few calls that override `portable` |
//!
//! A function returns `None` or [`std::io::ErrorKind::Unsupported`] if the platform cannot provide a value. Features
//! that are entirely unavailable on some platforms are listed in [`PlatformFeature`].

mod features;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(any(target_os = "macos", feature = "portable", test))]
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
#[cfg(test)]
mod tests;
mod types;
mod unix;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("weft supports only Linux and macOS: see docs/src/reference/platforms.md");

pub use features::{PlatformFeature, UnsupportedFeature};
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(target_os = "macos")]
pub use macos::*;
#[cfg(all(target_os = "linux", feature = "portable"))]
pub use portable::*;
pub use types::*;
pub use unix::*;

/// Whether this build uses the portable implementations instead of Linux's.
pub const IS_PORTABLE: bool = cfg!(any(not(target_os = "linux"), feature = "portable"));
