//! The interface to the operating system (ADR 72).
//!
//! Other crates use no operating system API directly; `tools/tidy.py` enforces this. Each system provides the same
//! functions:
//!
//! | Module | Used by |
//! |---|---|
//! | `unix` | every build: the calls that are the same on Linux and macOS |
//! | `linux` | Linux, with its fast paths and `/proc` |
//! | `portable` | macOS, and Linux with the cargo feature `portable`, so that the tests can run this code |
//! | `macos` | macOS: `portable`, and the few calls that differ |
//!
//! A function returns `None` or [`std::io::ErrorKind::Unsupported`] if the system cannot provide a value. Features that
//! a system lacks entirely are listed in [`PlatformFeature`].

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
