//! DNS server for the names of nodes and services, answered from a local copy of the catalog.
//!
//! Owns: the sockets of the DNS port, the grammar of names, responses, truncation, and metrics by cause.
//! Never: queries a weft server over the network, except for the permissions of a token that is not cached. While these
//! or the catalog are unknown, the response is SERVFAIL, never NXDOMAIN.
//! Source: Consul docs, "DNS interface"; RFC 1035, 2782, 6891.

mod alias;
mod answer;
#[cfg(test)]
mod corpora;
mod datagrams;
mod deps;
#[cfg(any(test, fuzzing))]
#[path = "../../../fuzz/checks/dns.rs"]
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
