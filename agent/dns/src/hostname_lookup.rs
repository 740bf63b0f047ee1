//! Resolves external host names for other parts of the agent.
//!
//! Uses the configured recursors, or the system resolver if no recursors are configured. Results are not cached.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::metrics::DnsMetrics;
use super::recurse::{RecursorClient, RecursorOptions};

/// TTL assumed for results of the system resolver, which does not report a TTL.
const SYSTEM_TTL: Duration = Duration::from_secs(30);
/// Client address that the agent's own lookups are attributed to in the per-client recursion limit.
const LOCAL_CLIENT_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The addresses of a host name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostnameAnswer {
    /// IPv4 and IPv6 addresses in ascending order. Never empty.
    pub addresses: Vec<IpAddr>,
    /// How long the addresses may be cached.
    pub ttl: Duration,
}

/// Error returned when a host name cannot be resolved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostnameLookupError {
    #[error("{0:?} is not a host name")]
    NotAName(String),
    #[error("no recursor answers")]
    NoAnswer,
    #[error("it has no address")]
    NoAddress,
    #[error("the system's resolver reports: {0}")]
    System(String),
}

/// Resolves host names through the agent's recursors, or through the system resolver if no recursors are configured.
/// Cheap to clone.
#[derive(Clone)]
pub struct HostnameLookup {
    client: Arc<RecursorClient>,
    options: Arc<ArcSwap<RecursorOptions>>,
}

impl HostnameLookup {
    /// # Errors
    ///
    /// Returns an error if the operating system cannot provide random numbers.
    pub fn new(options: RecursorOptions, metrics: DnsMetrics) -> io::Result<Self> {
        Ok(Self {
            client: Arc::new(RecursorClient::with_entropy(metrics)?),
            options: Arc::new(ArcSwap::from_pointee(options)),
        })
    }

    /// Replaces the recursors.
    pub fn set_recursors(&self, options: RecursorOptions) {
        self.options.store(Arc::new(options));
    }

    /// Resolves a host name to all of its addresses.
    ///
    /// # Errors
    ///
    /// Returns a [`HostnameLookupError`] if the name is invalid, the lookup fails, or the name has no addresses.
    pub async fn addresses(&self, hostname: &str) -> Result<HostnameAnswer, HostnameLookupError> {
        let options = self.options.load_full();
        if options.addresses.is_empty() {
            return system_addresses(hostname).await;
        }
        let not_a_name = |_| HostnameLookupError::NotAName(hostname.to_owned());
        let mut name = Name::from_utf8(hostname).map_err(not_a_name)?;
        name.set_fqdn(true);
        let find = |kind| {
            self.client
                .find(&options, LOCAL_CLIENT_ADDRESS, &name, kind)
        };
        let (v4, v6) = tokio::join!(find(RecordType::A), find(RecordType::AAAA));
        let (v4, v6) = match (v4, v6) {
            (Err(_), Err(_)) => return Err(HostnameLookupError::NoAnswer),
            (v4, v6) => (v4.unwrap_or_default(), v6.unwrap_or_default()),
        };
        answer_of(&[v4, v6].concat()).ok_or(HostnameLookupError::NoAddress)
    }
}

/// Collects the addresses in `records`, or returns `None` if there is no address. The TTL is the minimum of all
/// records, including CNAMEs.
fn answer_of(records: &[Record]) -> Option<HostnameAnswer> {
    let addresses = records.iter().filter_map(|record| match &record.data {
        RData::A(address) => Some(IpAddr::V4(address.0)),
        RData::AAAA(address) => Some(IpAddr::V6(address.0)),
        _ => None,
    });
    let addresses: BTreeSet<IpAddr> = addresses.collect();
    let ttl = records.iter().map(|record| record.ttl).min();
    (!addresses.is_empty()).then(|| HostnameAnswer {
        addresses: addresses.into_iter().collect(),
        ttl: Duration::from_secs(u64::from(ttl.unwrap_or_default())),
    })
}

async fn system_addresses(hostname: &str) -> Result<HostnameAnswer, HostnameLookupError> {
    let found = tokio::net::lookup_host((hostname, 0)).await;
    let found = found.map_err(|why| HostnameLookupError::System(why.to_string()))?;
    let addresses: BTreeSet<IpAddr> = found.map(|address| address.ip()).collect();
    if addresses.is_empty() {
        Err(HostnameLookupError::NoAddress)
    } else {
        Ok(HostnameAnswer {
            addresses: addresses.into_iter().collect(),
            ttl: SYSTEM_TTL,
        })
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::rdata::{A, AAAA, CNAME};

    use super::*;

    #[test]
    fn answer_contains_all_addresses_and_minimum_ttl() {
        let name = |text: &str| Name::from_ascii(text).unwrap();
        let record = |ttl, data| Record::from_rdata(name("a.example."), ttl, data);
        let alias = record(20, RData::CNAME(CNAME(name("b.example."))));
        let v4 = |last| record(60, RData::A(A([192, 0, 2, last].into())));
        let v6 = record(30, RData::AAAA(AAAA("2001:db8::1".parse().unwrap())));
        assert_eq!(answer_of(std::slice::from_ref(&alias)), None);
        let answer = answer_of(&[v6, alias, v4(2), v4(1), v4(2)]).unwrap();
        let texts: Vec<_> = answer.addresses.iter().map(ToString::to_string).collect();
        assert_eq!(texts, ["192.0.2.1", "192.0.2.2", "2001:db8::1"]);
        assert_eq!(answer.ttl, Duration::from_secs(20));
    }
}
