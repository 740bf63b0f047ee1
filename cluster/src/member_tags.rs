//! Gossip tags that one crate writes and others read.

use std::collections::BTreeMap;

/// The highest cluster version that the member's program supports.
pub const VERSION: &str = "weft_vsn";
/// Present after a reboot, until the catalog has the new status of the member's checks.
pub const BOOTING: &str = "booting";

/// The highest cluster version that a member supports. Those before 4 cannot be told from 4.
#[must_use]
pub fn supported_version(tags: &BTreeMap<String, String>) -> u32 {
    let announced = tags.get(VERSION).and_then(|version| version.parse().ok());
    // Version 5 has brought the id of the cluster.
    announced.unwrap_or(if tags.contains_key("cluster") { 5 } else { 4 })
}
