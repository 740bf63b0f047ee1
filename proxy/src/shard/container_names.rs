//! DNS for containers in the mesh.
//!
//! A name of the agent's domain goes to the agent, and any other to the container's own resolver. If that names a container of the
//! mesh, or does not know a short name that a service has, the answer is the service's virtual address: it stays valid while instances
//! come and go.
//!
//! Never: needs the agent for a service of this host, or one that the container has called before.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::ProxyShard;
use super::listen::pause;
use crate::config::{CapturedContainer, ConcurrencyLimit, TcpOrUnixAddress};
use crate::egress::is_virtual;
use crate::task::spawn_boxed;

const QUERY_BYTES_MAX: usize = 1_500;
const RESPONSE_BYTES_MAX: usize = 4_096;
/// Queries of a container that are answered at once; further ones are dropped.
const QUERIES_MAX: u32 = 256;
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The resolver knows containers at once. After this time it is asking others, and the mesh may answer first.
const SHORT_NAME_TIMEOUT: Duration = Duration::from_millis(200);
const AGENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between queries to an agent that does not listen.
const AGENT_PAUSE: Duration = Duration::from_millis(50);
const TTL_SECONDS: u32 = 10;

struct ContainerNames {
    shard: Rc<ProxyShard>,
    /// Id of the container's proxy.
    id: Arc<str>,
}

/// Answers the queries of the container of the proxy `id`.
pub(super) async fn serve(shard: Rc<ProxyShard>, id: Arc<str>, socket: Rc<UdpSocket>) {
    let names = Rc::new(ContainerNames { shard, id });
    let (limit, mut received) = (ConcurrencyLimit::new(QUERIES_MAX), vec![0; QUERY_BYTES_MAX]);
    loop {
        let (length, client) = match socket.recv_from(&mut received).await {
            Ok(datagram) => datagram,
            Err(error) => {
                pause(&error).await;
                continue;
            }
        };
        let container = names
            .shard
            .context
            .config()
            .service(&names.id)
            .and_then(|service| service.container().cloned());
        let (Some(container), Some(permit)) = (container, limit.try_acquire()) else {
            continue;
        };
        let (names, socket, query) = (names.clone(), socket.clone(), received[..length].to_vec());
        // A process that has been replaced ends when it has no work left.
        let work = names.shard.connections.count_connection();
        spawn_boxed(async move {
            if let Some(response) = names.answer(&container, &query).await {
                // The client asks again.
                let _ = socket.send_to(&response, client).await;
            }
            drop((permit, work));
        });
    }
}

impl ContainerNames {
    async fn answer(&self, container: &CapturedContainer, packet: &[u8]) -> Option<Vec<u8>> {
        let query = Message::from_vec(packet).ok()?;
        let question = query.queries.first()?;
        let name = question.name().to_ascii().to_ascii_lowercase();
        let name = name.trim_end_matches('.');
        let asks_address = matches!(question.query_type(), RecordType::A | RecordType::AAAA);
        if let Some(rest) = name
            .strip_suffix(&container.plan.domain)
            .and_then(|rest| rest.strip_suffix('.'))
        {
            if let Some(service) = rest.strip_suffix(".virtual").filter(|_| asks_address) {
                return match self.virtual_address(container, service).await {
                    Ok(address) => response(&query, ResponseCode::NoError, Some(address)),
                    Err(code) => response(&query, code, None),
                };
            }
            return ask_agent(container, packet)
                .await
                .or_else(|| response(&query, ResponseCode::ServFail, None));
        }
        if container.plan.pod.is_some() {
            // The addresses that Kubernetes answers with lead into the mesh as they are.
            return timeout(RESOLVER_TIMEOUT, ask_resolver(container, packet))
                .await
                .ok()?
                .or_else(|| response(&query, ResponseCode::ServFail, None));
        }
        let is_short = asks_address && !name.is_empty() && !name.contains('.');
        let mut resolving = std::pin::pin!(ask_resolver(container, packet));
        let early = timeout(
            if is_short {
                SHORT_NAME_TIMEOUT
            } else {
                RESOLVER_TIMEOUT
            },
            &mut resolving,
        )
        .await;
        let has_records = matches!(&early, Ok(Some(resolved)) if !addresses(resolved).is_empty());
        if is_short
            && !has_records
            && let Ok(address) = self.virtual_address(container, name).await
        {
            return response(&query, ResponseCode::NoError, Some(address));
        }
        let resolved = match early {
            Ok(resolved) => resolved,
            Err(_) => timeout(RESOLVER_TIMEOUT, resolving).await.ok()?,
        };
        let Some(resolved) = resolved else {
            return response(&query, ResponseCode::ServFail, None);
        };
        let config = self.shard.context.config();
        match addresses(&resolved)
            .into_iter()
            .find_map(|address| config.container_at(address)?.virtual_address)
        {
            Some(address) => response(&query, ResponseCode::NoError, Some(address)),
            None => Some(resolved),
        }
    }

    async fn virtual_address(
        &self,
        container: &CapturedContainer,
        service: &str,
    ) -> Result<Ipv4Addr, ResponseCode> {
        if let Some(address) = self.configured_address(service) {
            return Ok(address);
        }
        let name = Name::from_ascii(format!("{service}.virtual.{}.", container.plan.domain))
            .map_err(|_| ResponseCode::NXDomain)?;
        let mut query = Message::new(1, MessageType::Query, OpCode::Query);
        query.add_query(Query::query(name, RecordType::A));
        let packet = query.to_vec().map_err(|_| ResponseCode::NXDomain)?;
        let answer = ask_agent(container, &packet).await.unwrap_or_default();
        if let Some(IpAddr::V4(address)) = addresses(&answer).first() {
            return Ok(*address);
        }
        match Message::from_vec(&answer).map(|answer| answer.metadata.response_code) {
            Ok(ResponseCode::NXDomain | ResponseCode::NoError) => Err(ResponseCode::NXDomain),
            _ => Err(ResponseCode::ServFail),
        }
    }

    fn configured_address(&self, service: &str) -> Option<Ipv4Addr> {
        let config = self.shard.context.config();
        let mut here = config
            .services
            .iter()
            .filter(|local| local.name.eq_ignore_ascii_case(service));
        let mut called = config
            .service(&self.id)?
            .outbounds
            .iter()
            .filter(|outbound| outbound.name.eq_ignore_ascii_case(service));
        here.find_map(|local| local.container()?.plan.virtual_address)
            .or_else(|| {
                called.find_map(|outbound| match outbound.bind {
                    TcpOrUnixAddress::Tcp(SocketAddr::V4(at)) if is_virtual((*at.ip()).into()) => {
                        Some(*at.ip())
                    }
                    _ => None,
                })
            })
    }
}

async fn ask_resolver(container: &CapturedContainer, query: &[u8]) -> Option<Vec<u8>> {
    let socket = container.namespace.datagram_socket().await.ok()?;
    exchange(
        &socket,
        SocketAddr::new(container.plan.resolver?.into(), 53),
        query,
    )
    .await
}

/// Also waits for an agent that restarts.
async fn ask_agent(container: &CapturedContainer, query: &[u8]) -> Option<Vec<u8>> {
    let agent = container.plan.agent_dns?;
    let any: IpAddr = if agent.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    let asking = async {
        loop {
            match exchange(&socket, agent, query).await {
                Some(answer) => return answer,
                None => tokio::time::sleep(AGENT_PAUSE).await,
            }
        }
    };
    timeout(AGENT_TIMEOUT, asking).await.ok()
}

async fn exchange(socket: &UdpSocket, server: SocketAddr, query: &[u8]) -> Option<Vec<u8>> {
    socket.connect(server).await.ok()?;
    socket.send(query).await.ok()?;
    let mut answer = vec![0; RESPONSE_BYTES_MAX];
    let length = socket.recv(&mut answer).await.ok()?;
    answer.truncate(length);
    Some(answer)
}

fn addresses(response: &[u8]) -> Vec<IpAddr> {
    let records = Message::from_vec(response)
        .map(|response| response.answers)
        .unwrap_or_default();
    records
        .iter()
        .filter_map(|record| record.data.ip_addr())
        .collect()
}

/// A response of the proxy itself. A query for IPv6 gets no record: virtual addresses are IPv4.
fn response(query: &Message, code: ResponseCode, address: Option<Ipv4Addr>) -> Option<Vec<u8>> {
    let question = query.queries.first()?;
    let mut response = Message::new(query.metadata.id, MessageType::Response, OpCode::Query);
    response.metadata.response_code = code;
    response.metadata.recursion_desired = query.metadata.recursion_desired;
    // Go's resolver takes a response without it for a referral.
    response.metadata.recursion_available = true;
    response.add_query(question.clone());
    if let Some(address) = address.filter(|_| question.query_type() == RecordType::A) {
        response.add_answer(Record::from_rdata(
            question.name().clone(),
            TTL_SECONDS,
            RData::A(address.into()),
        ));
    }
    response.to_vec().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_has_an_ipv4_address_and_exists_for_ipv6() {
        let address = Ipv4Addr::new(240, 0, 0, 7);
        for (kind, expected) in [
            (RecordType::A, vec![IpAddr::V4(address)]),
            (RecordType::AAAA, Vec::new()),
        ] {
            let mut query = Message::new(9, MessageType::Query, OpCode::Query);
            query.add_query(Query::query(Name::from_ascii("Db.").unwrap(), kind));
            let packet = response(&query, ResponseCode::NoError, Some(address)).unwrap();
            let parsed = Message::from_vec(&packet).unwrap();
            assert_eq!(
                (parsed.metadata.id, parsed.metadata.response_code),
                (9, ResponseCode::NoError)
            );
            assert_eq!(addresses(&packet), expected);
        }
    }
}
