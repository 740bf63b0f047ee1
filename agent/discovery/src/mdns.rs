//! Discovers machines on the local network that advertise a service over mDNS.
//!
//! Sends one query and collects responses until the timeout. The query is sent from an ephemeral port, so responders
//! reply by unicast (RFC 6762 §6.7) and there is no need to join a multicast group.
//!
//! See RFC 6762 (Multicast DNS) and RFC 6763 (DNS-Based Service Discovery).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::net::UdpSocket;
use weft_config::cloud_join::CloudJoinQuery;

use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// Maximum number of DNS records collected per lookup.
const RECORDS_MAX: usize = 4_096;
/// Maximum size of a response (RFC 6762 §17).
const RESPONSE_BYTES_MAX: usize = 9_000;

pub(crate) async fn addresses(
    context: &DiscoveryContext,
    query: &CloudJoinQuery,
) -> Result<Vec<String>, DiscoveryError> {
    let service = query.get("service").unwrap_or_default().trim_matches('.');
    let domain = query.get("domain").unwrap_or("local").trim_matches('.');
    let name = Name::from_ascii(format!("{service}.{domain}."))
        .map_err(|error| DiscoveryError::Setting(format!("service {service:?}: {error}")))?;
    let timeout = query.period("timeout", TIMEOUT_DEFAULT);
    let records = responses(context.endpoints.mdns, &name, timeout).await;
    let records = records.map_err(|error| DiscoveryError::Unreachable {
        host: context.endpoints.mdns.to_string(),
        cause: error.to_string(),
    })?;
    let families = [query.is_on("v6", true), query.is_on("v4", true)];
    Ok(instances(&records, &name, families))
}

/// Sends the query and returns the records from all responses received within `timeout`.
async fn responses(to: SocketAddr, name: &Name, timeout: Duration) -> io::Result<Vec<Record>> {
    let any: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    let mut question = Message::new(0, MessageType::Query, OpCode::Query);
    question.add_query(Query::query(name.clone(), RecordType::PTR));
    let question = question.to_vec().map_err(io::Error::other)?;
    socket.send_to(&question, to).await?;
    let mut records = Vec::new();
    match tokio::time::timeout(timeout, collect(&socket, &mut records)).await {
        Ok(error) => Err(error),
        Err(_) => Ok(records),
    }
}

/// Receives responses until the future is dropped. Returns only on a socket error.
async fn collect(socket: &UdpSocket, records: &mut Vec<Record>) -> io::Error {
    let mut buffer = vec![0; RESPONSE_BYTES_MAX];
    loop {
        let length = match socket.recv_from(&mut buffer).await {
            Ok((length, _)) => length,
            Err(error) => return error,
        };
        let bytes = buffer.get(..length).unwrap_or_default();
        // Ignore datagrams that are not valid DNS messages.
        if let Ok(response) = Message::from_vec(bytes)
            && records.len() < RECORDS_MAX
        {
            records.extend(response.all_sections().cloned());
        }
    }
}

/// Returns `IP:PORT` for each instance of the service. `families` specifies whether IPv6 and IPv4 are allowed, in that
/// order. IPv6 is preferred.
fn instances(records: &[Record], service: &Name, families: [bool; 2]) -> Vec<String> {
    let names = records.iter().filter_map(|record| match &record.data {
        RData::PTR(instance) if record.name == *service => Some(&instance.0),
        _ => None,
    });
    let names: Vec<&Name> = names.collect();
    let targets = records.iter().filter_map(|record| match &record.data {
        RData::SRV(target) if names.contains(&&record.name) => Some((&target.target, target.port)),
        _ => None,
    });
    let found = targets.filter_map(|(host, port)| {
        let addresses = records.iter().filter(|record| record.name == *host);
        let addresses: Vec<IpAddr> = addresses
            .filter_map(|record| match &record.data {
                RData::A(address) if families[1] => Some(address.0.into()),
                // Skip link-local addresses, which are unusable without an interface scope.
                RData::AAAA(address) if families[0] && !address.0.is_unicast_link_local() => {
                    Some(address.0.into())
                }
                _ => None,
            })
            .collect();
        let preferred = addresses.iter().find(|address| address.is_ipv6());
        let address = preferred.or(addresses.first())?;
        Some(SocketAddr::new(*address, port).to_string())
    });
    found.collect()
}
