//! Parses the addresses and durations in the agent's list of gossip members.

use std::net::IpAddr;
use std::time::Duration;

use weft_api::agent::members::GossipMemberEntry;
use weft_proto::duration;

/// Returns the time since the member's status last changed.
pub(crate) fn status_age(member: &GossipMemberEntry) -> Option<Duration> {
    duration::parse(member.why.since.as_deref()?).ok()
}

/// Returns the time since the agent last probed the member.
pub(crate) fn probe_age(member: &GossipMemberEntry) -> Option<Duration> {
    duration::parse(member.why.probed_ago.as_deref()?).ok()
}

pub(crate) fn is_live_server(member: &GossipMemberEntry) -> bool {
    member.is_server() && member.is_alive()
}

/// Returns `true` if `address` is a loopback address (127.0.0.0/8 or ::1).
pub(crate) fn is_loopback(address: &str) -> bool {
    let address: Result<IpAddr, _> = address.parse();
    address.is_ok_and(|address| address.to_canonical().is_loopback())
}
