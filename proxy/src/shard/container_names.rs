//! DNS for containers in the mesh.
//!
//! A name that the agent has in its domain goes to it, and any other to the container's own resolver, and its answer stays. If that does not
//! know a short name that a service has, the answer is the service's virtual address. `project` decides which service a name means.
//!
//! Never: needs the agent for a service of the container's project on this host, or one that it has looked up before.

mod project;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::net::UdpSocket;
use tokio::time::timeout;
use weft_proto::service_name::{ServiceName, key_in};

use self::project::{FoundService, ServiceQuery, is_of_another};
use super::ProxyShard;
use super::listen::pause;
use crate::config::{CapturedContainer, ConcurrencyLimit};
use crate::task::spawn_boxed;

const QUERY_BYTES_MAX: usize = 1_500;
const RESPONSE_BYTES_MAX: usize = 4_096;
/// Queries of a container that are answered at once; further ones are dropped.
const QUERIES_MAX: u32 = 256;
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The resolver knows containers at once. After this time it is asking others, and the mesh may answer first.
const SHORT_NAME_TIMEOUT: Duration = Duration::from_millis(200);
/// Time for the resolver to answer a name that the agent does not know.
const UNKNOWN_NAME_TIMEOUT: Duration = Duration::from_millis(500);
const AGENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between queries to an agent that does not listen.
const AGENT_PAUSE: Duration = Duration::from_millis(50);
/// After this time the agent's last answer counts, if there is one.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum number of such answers for a container.
const LAST_ANSWERS_MAX: usize = 1_024;
/// Time for the agent to see a new container that has the address of one that has ended.
const NEW_CONTAINER_TIMEOUT: Duration = Duration::from_secs(2);
const TTL_SECONDS: u32 = 10;

struct ContainerNames {
    shard: Rc<ProxyShard>,
    /// Id of the container's proxy.
    id: Arc<str>,
    /// By name, for when the agent does not answer.
    last_answers: RefCell<BTreeMap<String, Vec<String>>>,
}

/// Answers the queries of the container of the proxy `id`.
pub(super) async fn serve(shard: Rc<ProxyShard>, id: Arc<str>, socket: Rc<UdpSocket>) {
    let names = Rc::new(ContainerNames {
        shard,
        id,
        last_answers: RefCell::default(),
    });
    let limit = ConcurrencyLimit::new(QUERIES_MAX);
    let mut received = vec![0; QUERY_BYTES_MAX];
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
        let names = names.clone();
        let socket = socket.clone();
        let query = received[..length].to_vec();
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
        let Some(query) = Message::from_vec(packet)
            .ok()
            .filter(|query| !query.queries.is_empty())
        else {
            // The resolver may understand it.
            return timeout(RESOLVER_TIMEOUT, ask_resolver(container, packet))
                .await
                .ok()?;
        };
        let question = query.queries.first()?;
        let name = question.name().to_ascii().to_ascii_lowercase();
        let name = name.trim_end_matches('.');
        let asks_address = matches!(question.query_type(), RecordType::A | RecordType::AAAA);
        if let Some(rest) = name
            .strip_suffix(&container.plan.domain)
            .and_then(|rest| rest.strip_suffix('.'))
        {
            let answer = self.answer_in_domain(container, &query, packet, rest).await;
            if answer.as_deref().and_then(response_code) == Some(ResponseCode::NXDomain)
                && let Some(resolved) = ask_resolver_in_domain(container, packet).await
            {
                return Some(resolved);
            }
            return answer
                .and_then(|answer| self.with_reachable_addresses(container, answer))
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
        // Projects may share a network, and then the resolver also names the other project's `db`.
        let is_hidden = |address| self.is_hidden(container, name, address);
        let is_known = |resolved: &[u8]| match &addresses(resolved)[..] {
            // A container without IPv6. The mesh has no such address either.
            [] => {
                question.query_type() == RecordType::AAAA
                    && response_code(resolved) == Some(ResponseCode::NoError)
            }
            found => !found.iter().copied().all(is_hidden),
        };
        if is_short
            && !matches!(&early, Ok(Some(resolved)) if is_known(resolved))
            && !self.is_compose_name(container, name)
            && let Ok(found) = self
                .find(container, &ServiceQuery::of_short_name(name))
                .await
            && found.virtual_address.is_some()
        {
            return response(&query, ResponseCode::NoError, found.virtual_address);
        }
        let resolved = match early {
            Ok(resolved) => resolved,
            Err(_) => timeout(RESOLVER_TIMEOUT, resolving).await.ok()?,
        };
        let Some(resolved) = resolved else {
            return response(&query, ResponseCode::ServFail, None);
        };
        let (hidden, shown): (Vec<_>, Vec<_>) = addresses(&resolved)
            .into_iter()
            .partition(|address| is_hidden(*address));
        // Until then, a call would go to the service that had the address before.
        let context = &self.shard.context;
        let is_current = || {
            shown
                .iter()
                .all(|address| context.config().former_address(*address).is_none())
                .then_some(())
        };
        let _ = timeout(NEW_CONTAINER_TIMEOUT, context.wait_for(is_current)).await;
        if hidden.is_empty() {
            return Some(resolved);
        }
        if shown.is_empty() {
            return response(&query, ResponseCode::NXDomain, None);
        }
        let mut resolved = Message::from_vec(&resolved).ok()?;
        resolved
            .answers
            .retain(|record| !record.data.ip_addr().is_some_and(is_hidden));
        resolved.to_vec().ok()
    }

    /// Whether a container of the caller's project has this name. The engine then decides which networks see it.
    fn is_compose_name(&self, container: &CapturedContainer, name: &str) -> bool {
        let own = container.plan.project.as_ref().map(|project| &project.name);
        self.shard.context.config().containers().any(|other| {
            !other.is_one_off
                && other.compose_service == name
                && other.project.as_ref().map(|project| &project.name) == own
        })
    }

    /// In an answer of the agent, replaces the addresses of containers in other networks by their virtual addresses.
    fn with_reachable_addresses(
        &self,
        container: &CapturedContainer,
        answer: Vec<u8>,
    ) -> Option<Vec<u8>> {
        let config = self.shard.context.config();
        let mut message = Message::from_vec(&answer).ok()?;
        let mut is_changed = false;
        for record in message.answers.iter_mut().chain(&mut message.additionals) {
            let apart = record
                .data
                .ip_addr()
                .filter(|address| address.is_ipv4() && !container.plan.is_neighbour(*address));
            if let Some(address) = apart.and_then(|address| {
                config
                    .container_at(address)?
                    .container()?
                    .plan
                    .virtual_address
            }) {
                record.data = RData::A(address.into());
                is_changed = true;
            }
        }
        if is_changed {
            message.to_vec().ok()
        } else {
            Some(answer)
        }
    }

    /// Whether `address` belongs to another project's container whose service is called `name`.
    fn is_hidden(&self, container: &CapturedContainer, name: &str, address: IpAddr) -> bool {
        let config = self.shard.context.config();
        config.services.iter().any(|local| {
            local.container().is_some_and(|other| {
                other.plan.addresses.contains(&address)
                    && ServiceName::parse(&local.name).name() == name
                    && is_of_another(container.plan.project.as_ref(), other.plan.project.as_ref())
            })
        })
    }

    /// `name`: that of the query, without the agent's domain. `None`: the agent does not answer.
    async fn answer_in_domain(
        &self,
        container: &CapturedContainer,
        query: &Message,
        packet: &[u8],
        name: &str,
    ) -> Option<Vec<u8>> {
        let Some(wanted) = ServiceQuery::parse(name) else {
            return ask_agent(container, packet).await;
        };
        let question = query.queries.first()?;
        let asks_address = matches!(question.query_type(), RecordType::A | RecordType::AAAA);
        let asks_virtual = asks_address && wanted.is_plain("virtual") && wanted.is_local();
        if !asks_virtual && wanted.namespace.is_none() && container.plan.project.is_none() {
            return ask_agent(container, packet).await;
        }
        let found = match self.find(container, &wanted).await {
            Ok(found) => found,
            Err(code) => return response(query, code, None),
        };
        // The address of a container on another host is not routed, and may be that of another project's container here.
        let leads_into_mesh = asks_address
            && wanted.is_plain("service")
            && !found.is_fallback
            && container.plan.pod.is_none();
        match found.virtual_address {
            Some(address) if asks_virtual || leads_into_mesh => {
                return response(query, ResponseCode::NoError, Some(address));
            }
            None if asks_virtual => return response(query, ResponseCode::NXDomain, None),
            _ => {}
        }
        let meant = wanted.in_namespace(&found.namespace);
        if meant == name {
            return ask_agent(container, packet).await;
        }
        let meant = Name::from_ascii(format!("{meant}.{}.", container.plan.domain)).ok()?;
        let mut renamed = query.clone();
        renamed.queries = vec![Query::query(meant.clone(), question.query_type())];
        let answer = ask_agent(container, &renamed.to_vec().ok()?).await?;
        let mut answer = Message::from_vec(&answer).ok()?;
        answer.queries.clone_from(&query.queries);
        for record in answer
            .answers
            .iter_mut()
            .filter(|record| record.name == meant)
        {
            record.name = question.name().clone();
        }
        answer.to_vec().ok()
    }

    async fn find(
        &self,
        container: &CapturedContainer,
        wanted: &ServiceQuery,
    ) -> Result<FoundService, ResponseCode> {
        if let Some(found) = self.configured_service(container, wanted) {
            return Ok(found);
        }
        let is_silent = Cell::new(false);
        let ask = async |name, kind| self.records(container, name, kind, &is_silent).await;
        let mut found = project::find(wanted, container.plan.project.as_ref(), ask).await?;
        // A service loses its address with its last instance, but may have a failover.
        if found.virtual_address.is_none() {
            found.virtual_address = self.called_address(wanted, &found.namespace);
        }
        Ok(found)
    }

    /// A service of this host, or one that the container has called before, if no other can be meant.
    fn configured_service(
        &self,
        container: &CapturedContainer,
        wanted: &ServiceQuery,
    ) -> Option<FoundService> {
        let config = self.shard.context.config();
        let own = container.plan.project.as_ref();
        let found = |namespace: &str, address| FoundService {
            namespace: namespace.to_owned(),
            virtual_address: Some(address),
            is_fallback: false,
        };
        let here = config.services.iter().find_map(|local| {
            let name = ServiceName::parse(&local.name);
            let plan = &local.container()?.plan;
            let is_meant = wanted.means(own, name, plan.project.as_ref());
            Some(found(
                name.namespace(),
                plan.virtual_address.filter(|_| is_meant)?,
            ))
        });
        here.or_else(|| {
            let namespace = match (&wanted.namespace, own) {
                (Some(namespace), _) => namespace,
                (None, Some(own)) => Some(&own.namespace).filter(|name| !name.is_empty())?,
                (None, None) => "",
            };
            Some(found(namespace, self.called_address(wanted, namespace)?))
        })
    }

    /// The virtual address at which the container has called the service of this name in `namespace`.
    fn called_address(&self, wanted: &ServiceQuery, namespace: &str) -> Option<Ipv4Addr> {
        let config = self.shard.context.config();
        let key = key_in(namespace, &wanted.service);
        let own = config.service(&self.id).filter(|_| wanted.is_local())?;
        own.called_address(&key)
    }

    /// The agent's records for a name in its domain, as texts. `is_silent`: it has not answered an earlier query of this lookup.
    async fn records(
        &self,
        container: &CapturedContainer,
        name: String,
        kind: RecordType,
        is_silent: &Cell<bool>,
    ) -> Result<Vec<String>, ResponseCode> {
        let last = self.last_answers.borrow().get(&name).cloned();
        if is_silent.get() {
            return last.ok_or(ResponseCode::ServFail);
        }
        let whole = Name::from_ascii(format!("{name}.{}.", container.plan.domain))
            .map_err(|_| ResponseCode::NXDomain)?;
        let mut query = Message::new(1, MessageType::Query, OpCode::Query);
        query.add_query(Query::query(whole, kind));
        let packet = query.to_vec().map_err(|_| ResponseCode::NXDomain)?;
        let patience = last.as_ref().map_or(AGENT_TIMEOUT, |_| REFRESH_TIMEOUT);
        let answer = timeout(patience, ask_agent(container, &packet)).await;
        let answer = answer.ok().flatten();
        // A failure for one name, such as that of a namespace that the agent may not read, says nothing about the next.
        is_silent.set(answer.is_none());
        let Some(records) = answer.as_deref().and_then(texts) else {
            return last.ok_or(ResponseCode::ServFail);
        };
        let mut all = self.last_answers.borrow_mut();
        if all.len() >= LAST_ANSWERS_MAX && last.is_none() {
            all.clear();
        }
        all.insert(name, records.clone());
        Ok(records)
    }
}

/// The records of a response; `None`: it reports a failure.
fn texts(response: &[u8]) -> Option<Vec<String>> {
    let response = Message::from_vec(response).ok()?;
    let records = response
        .answers
        .iter()
        .map(|record| record.data.to_string());
    [ResponseCode::NoError, ResponseCode::NXDomain]
        .contains(&response.metadata.response_code)
        .then(|| records.collect())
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

/// The answer for a name in the agent's domain that only the container's resolver knows, such as a Consul in its project.
async fn ask_resolver_in_domain(container: &CapturedContainer, query: &[u8]) -> Option<Vec<u8>> {
    let resolved = timeout(UNKNOWN_NAME_TIMEOUT, ask_resolver(container, query))
        .await
        .ok()??;
    // A resolver that forwards to the agent would reveal the services of other projects.
    (response_code(&resolved)? == ResponseCode::NoError
        && response_code(&ask_agent(container, query).await?)? == ResponseCode::NXDomain)
        .then_some(resolved)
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

fn response_code(response: &[u8]) -> Option<ResponseCode> {
    Some(Message::from_vec(response).ok()?.metadata.response_code)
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
