//! DNS server that resolves node and service names from a local copy of the catalog.
//!
//! This crate implements the DNS sockets, name parsing, response building, truncation and metrics. It contacts a weft
//! server only to resolve the permissions of a token that is not cached. While the permissions or the catalog are
//! unavailable, the response is SERVFAIL, never NXDOMAIN.
//!
//! See "DNS interface" in the Consul docs, and RFC 1035, 2782 and 6891.

mod alias;
mod answer;
#[cfg(test)]
mod corpora;
mod datagrams;
mod deps;
#[cfg(any(test, fuzzing))]
#[path = "../../../tests/fuzz/checks/dns.rs"]
pub mod fuzz_checks;
mod hostname_lookup;
mod limits;
mod lookup;
mod message;
mod metrics;
mod name;
mod options;
mod permissions;
mod recurse;
mod resolve;
mod serve;
mod shuffle;
#[cfg(test)]
mod tests;

pub use deps::DnsDeps;
pub use hostname_lookup::{HostnameAnswer, HostnameLookup, HostnameLookupError};
pub use metrics::DnsMetrics;
pub use name::{MeshLookup, QueriedName};
pub use options::{DnsOptions, SoaTimers, TtlRules};
pub use recurse::{RecursorOptions, RecursorOrder};
pub use serve::{DnsError, DnsListen, DnsServer};
