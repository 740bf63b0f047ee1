//! Looks up names outside the cluster for other parts of the agent.
//!
//! Owns: the choice between the recursors and the resolver of the system. Never: caches a response.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::metrics::DnsMetrics;
use super::recurse::{RecursorClient, RecursorOptions};

/// Lifetime of an answer of the system's resolver, which returns none.
const SYSTEM_TTL: Duration = Duration::from_secs(30);
/// The client in the limits of the recursors.
const OWN_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The addresses of a host name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostnameAnswer {
    /// IPv4 and IPv6, in ascending order. Never empty.
    pub addresses: Vec<IpAddr>,
    /// Lifetime of the answer.
    pub ttl: Duration,
}

/// Why a host name has no addresses.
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

/// Looks up host names: at the agent's recursors or, without any, with the resolver of the system. Cheap to clone.
#[derive(Clone)]
pub struct HostnameLookup {
    client: Arc<RecursorClient>,
    options: Arc<ArcSwap<RecursorOptions>>,
}

impl HostnameLookup {
    /// # Errors
    /// The operating system cannot provide random numbers.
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

    /// All addresses of a host name.
    ///
    /// # Errors
    /// [`HostnameLookupError`]
    pub async fn addresses(&self, hostname: &str) -> Result<HostnameAnswer, HostnameLookupError> {
        let options = self.options.load_full();
        if options.addresses.is_empty() {
            return system_addresses(hostname).await;
        }
        let not_a_name = |_| HostnameLookupError::NotAName(hostname.to_owned());
        let mut name = Name::from_utf8(hostname).map_err(not_a_name)?;
        name.set_fqdn(true);
        let find = |kind| self.client.find(&options, OWN_ADDRESS, &name, kind);
        let (v4, v6) = tokio::join!(find(RecordType::A), find(RecordType::AAAA));
        let (v4, v6) = match (v4, v6) {
            (Err(_), Err(_)) => return Err(HostnameLookupError::NoAnswer),
            (v4, v6) => (v4.unwrap_or_default(), v6.unwrap_or_default()),
        };
        answer_of(&[v4, v6].concat()).ok_or(HostnameLookupError::NoAddress)
    }
}

/// `None`: there is no address. An alias limits the lifetime, too.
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
    fn an_answer_has_all_addresses_and_the_shortest_lifetime() {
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
