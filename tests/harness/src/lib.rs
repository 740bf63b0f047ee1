//! Starts clusters of real `weft` processes for tests, and accesses them through their public interfaces.
//!
//! A test creates a [`World`], which uses the production [`Profile`] by default:
//!
//! ```no_run
//! let mut world = weft_harness::World::servers(3).clients(1).start();
//! let app = world.at(11).with_rules(r#"key "color" { policy = "write" }"#);
//! app.kv_put("color", "red");
//! world.kill(world.leader());
//! ```
//!
//! Tools that also start other systems (chaos tests, benchmarks, the differential tests against Consul) use the
//! lower-level modules, which return errors instead of panicking: [`process`], [`http`], [`netns`] and [`wait`].

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

pub mod acl;
pub mod authority;
pub mod capture;
pub mod dns;
pub mod fake;
pub mod http;
pub mod issuer;
pub mod load;
pub mod machines;
pub mod mesh;
pub mod netns;
pub mod peer;
pub mod process;
pub mod profile;
pub mod wait;

mod api;
mod cluster;
mod loopback;

use std::time::Duration;

pub use api::Api;
pub use cluster::World;
pub use process::{output_text, weft};
pub use profile::Profile;
pub use wait::TIME_LIMIT;

/// Returns `long` if `WEFT_LONG=1` is set, and `short` otherwise.
pub fn times(short: u32, long: u32) -> u32 {
    if is_long() { long } else { short }
}

/// Prints a measured duration, and asserts that it is below `limit` if `WEFT_LONG=1` is set. Regular runs skip the
/// assertion, because concurrent tests distort timings.
#[track_caller]
pub fn check_duration(what: &str, took: Duration, limit: Duration) {
    println!("{what} after {took:?}");
    assert!(
        !is_long() || took < limit,
        "{what} after {took:?}, limit {limit:?}"
    );
}

fn is_long() -> bool {
    std::env::var_os("WEFT_LONG").is_some_and(|value| value != "0")
}

/// Fails the test because the host does not meet one of its requirements.
#[track_caller]
pub fn cannot_run(reason: impl std::fmt::Display) -> ! {
    panic!("cannot run here: {reason}")
}
