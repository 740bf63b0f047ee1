//! Gossip tags that are shared between crates.

use std::collections::BTreeMap;

/// Tag containing the highest cluster version that the member's binary supports.
pub const VERSION: &str = "weft_vsn";
/// Tag that is set after a reboot, until the member's health checks have been updated in the catalog.
pub const BOOTING: &str = "booting";

/// Returns the highest cluster version that a member supports. Versions before 4 are indistinguishable from 4.
#[must_use]
pub fn supported_version(tags: &BTreeMap<String, String>) -> u32 {
    let announced = tags.get(VERSION).and_then(|version| version.parse().ok());
    // The `cluster` tag was added in version 5.
    announced.unwrap_or(if tags.contains_key("cluster") { 5 } else { 4 })
}
