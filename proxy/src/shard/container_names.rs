//! DNS for containers in the mesh.
//!
//! Queries in the agent's domain are forwarded to the agent. All other queries are forwarded to the container's
//! resolver. If the resolver cannot resolve a short name that matches a service, the proxy responds with the service's
//! virtual address. The `project` module decides which service a name refers to, and `short_name` decides whether the
//! resolver or the mesh answers.
//!
//! Services of the container's project on this host, and services that the container has looked up before, resolve
//! without the agent.

mod project;
mod short_name;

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

use self::project::{FoundService, ServiceQuery};
use self::short_name::ShortName;
use super::ProxyShard;
use super::listen::pause;
use crate::config::{CapturedContainer, ConcurrencyLimit};
use crate::task::spawn_boxed;

const QUERY_BYTES_MAX: usize = 1_500;
const RESPONSE_BYTES_MAX: usize = 4_096;
/// Maximum number of concurrent queries per container. Further queries are dropped.
const QUERIES_MAX: u32 = 256;
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time to wait for the resolver before looking up a short name in the mesh. The resolver answers container names
/// immediately, so a longer delay means that it forwarded the query.
const SHORT_NAME_TIMEOUT: Duration = Duration::from_millis(200);
/// Timeout for the container's resolver to answer a name for which the agent returned NXDOMAIN.
const UNKNOWN_NAME_TIMEOUT: Duration = Duration::from_millis(500);
const AGENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between retries while the agent is not listening.
const AGENT_PAUSE: Duration = Duration::from_millis(50);
/// Time to wait for the agent before falling back to a cached answer, if there is one.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum number of cached agent answers per container.
const CACHED_ANSWERS_MAX: usize = 1_024;
/// Time to wait for the agent to detect a new container that reuses the address of an exited container.
const NEW_CONTAINER_TIMEOUT: Duration = Duration::from_secs(2);
const TTL_SECONDS: u32 = 10;

struct ContainerNames {
    shard: Rc<ProxyShard>,
    /// Id of the container's proxy.
    id: Arc<str>,
    /// Cached agent answers by name, used when the agent does not respond.
    cached_answers: RefCell<BTreeMap<String, Vec<String>>>,
}

/// Serves DNS queries from the container that belongs to proxy `id`.
pub(super) async fn serve(shard: Rc<ProxyShard>, id: Arc<str>, socket: Rc<UdpSocket>) {
    let names = Rc::new(ContainerNames {
        shard,
        id,
        cached_answers: RefCell::default(),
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
        // Count the query as a connection, so that a draining process does not exit before responding.
        let work = names.shard.connections.count_connection();
        spawn_boxed(async move {
            if let Some(response) = names.answer(&container, &query).await {
                // Ignore send errors, because the client retries.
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
            // Forward queries that cannot be parsed, because the resolver may still understand them.
            return timeout(RESOLVER_TIMEOUT, query_resolver(container, packet))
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
                && let Some(resolved) = query_resolver_in_domain(container, packet).await
            {
                return Some(resolved);
            }
            return answer
                .and_then(|answer| self.with_reachable_addresses(container, answer))
                .or_else(|| response(&query, ResponseCode::ServFail, None));
        }
        if container.plan.pod.is_some() {
            // Addresses returned by Kubernetes DNS already route into the mesh, so they need no rewriting.
            return timeout(RESOLVER_TIMEOUT, query_resolver(container, packet))
                .await
                .ok()?
                .or_else(|| response(&query, ResponseCode::ServFail, None));
        }
        let is_short = asks_address && !name.is_empty() && !name.contains('.');
        let mut resolving = std::pin::pin!(query_resolver(container, packet));
        let early = timeout(
            if is_short {
                SHORT_NAME_TIMEOUT
            } else {
                RESOLVER_TIMEOUT
            },
            &mut resolving,
        )
        .await;
        let short_name = ShortName {
            caller: &self.id,
            plan: &container.plan,
            name,
        };
        let is_hidden = |address| short_name.is_hidden(&self.shard.context.config(), address);
        let early_response = early.as_ref().ok().and_then(Option::as_deref);
        let early_addresses = early_response.map(addresses).unwrap_or_default();
        // An empty AAAA answer means that the container exists without IPv6. The mesh has no IPv6 address for it either.
        let lacks_ipv6 = question.query_type() == RecordType::AAAA
            && early_addresses.is_empty()
            && early_response.and_then(response_code) == Some(ResponseCode::NoError);
        if is_short
            && !lacks_ipv6
            && let Some(found) = self
                .mesh_addresses(container, short_name, &early_addresses)
                .await
        {
            return response(&query, ResponseCode::NoError, found);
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
        // Wait until the agent has seen any reused address. Otherwise a call would be routed to the service that had
        // the address before.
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

    /// Resolves a short name in the mesh. Returns `None` if the container's resolver decides. `resolved` contains the
    /// addresses that the resolver has returned so far.
    async fn mesh_addresses(
        &self,
        container: &CapturedContainer,
        name: ShortName<'_>,
        resolved: &[IpAddr],
    ) -> Option<Vec<Ipv4Addr>> {
        let config = || self.shard.context.config().clone();
        if name.is_resolved_by_engine(&config(), resolved) {
            return None;
        }
        let query = ServiceQuery::of_short_name(name.name);
        let found = self.find(container, &query).await.ok()?;
        let virtual_address = found.virtual_address?;
        if found.is_fallback && name.has_allowing_container(&config(), resolved) {
            return None;
        }
        let key = key_in(&found.namespace, name.name);
        let stays_on_host = match name.stays_on_host(&config(), &key) {
            Some(stays) => stays,
            None => {
                let scopes = query.scopes_name(&found.namespace);
                let scopes = self
                    .records(container, scopes, RecordType::TXT, &Cell::new(false))
                    .await;
                name.excludes_other_hosts(scopes.ok().as_deref())
            }
        };
        if stays_on_host {
            Some(name.neighbours(&config(), &key)).filter(|addresses| !addresses.is_empty())
        } else {
            Some(vec![virtual_address])
        }
    }

    /// Rewrites an answer from the agent, replacing the addresses of containers in other networks with their virtual
    /// addresses.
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

    /// Answers a query in the agent's domain. `name` is the query name without the domain suffix. Returns `None` if the
    /// agent does not respond.
    async fn answer_in_domain(
        &self,
        container: &CapturedContainer,
        query: &Message,
        packet: &[u8],
        name: &str,
    ) -> Option<Vec<u8>> {
        let Some(wanted) = ServiceQuery::parse(name) else {
            return query_agent(container, packet).await;
        };
        let question = query.queries.first()?;
        let asks_address = matches!(question.query_type(), RecordType::A | RecordType::AAAA);
        let asks_virtual = asks_address && wanted.is_plain("virtual") && wanted.is_local();
        if !asks_virtual && wanted.namespace.is_none() && container.plan.project.is_none() {
            return query_agent(container, packet).await;
        }
        let found = match self.find(container, &wanted).await {
            Ok(found) => found,
            Err(code) => return response(query, code, None),
        };
        // Prefer the virtual address. A remote container's address is not routable, and may collide with another
        // project's container on this host.
        let routes_into_mesh = asks_address
            && wanted.is_plain("service")
            && !found.is_fallback
            && container.plan.pod.is_none();
        match found.virtual_address {
            Some(address) if asks_virtual || routes_into_mesh => {
                return response(query, ResponseCode::NoError, Some(address));
            }
            None if asks_virtual => return response(query, ResponseCode::NXDomain, None),
            _ => {}
        }
        let resolved_name = wanted.in_namespace(&found.namespace);
        if resolved_name == name {
            return query_agent(container, packet).await;
        }
        let resolved_name =
            Name::from_ascii(format!("{resolved_name}.{}.", container.plan.domain)).ok()?;
        let mut renamed = query.clone();
        renamed.queries = vec![Query::query(resolved_name.clone(), question.query_type())];
        let answer = query_agent(container, &renamed.to_vec().ok()?).await?;
        let mut answer = Message::from_vec(&answer).ok()?;
        answer.queries.clone_from(&query.queries);
        for record in answer
            .answers
            .iter_mut()
            .filter(|record| record.name == resolved_name)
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
        let is_agent_unresponsive = Cell::new(false);
        let ask = async |name, kind| {
            self.records(container, name, kind, &is_agent_unresponsive)
                .await
        };
        let mut found = project::find(wanted, container.plan.project.as_ref(), ask).await?;
        // A service loses its virtual address when its last instance is removed, but may still have a failover target.
        if found.virtual_address.is_none() {
            found.virtual_address = self.called_address(wanted, &found.namespace);
        }
        Ok(found)
    }

    /// Resolves an unambiguous name from the local configuration, which covers services on this host and services that
    /// the container has called before.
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
            let is_match = wanted.means(own, name, plan.project.as_ref());
            Some(found(
                name.namespace(),
                plan.virtual_address.filter(|_| is_match)?,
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

    /// Returns the virtual address at which the container previously called the wanted service in `namespace`.
    fn called_address(&self, wanted: &ServiceQuery, namespace: &str) -> Option<Ipv4Addr> {
        let config = self.shard.context.config();
        let key = key_in(namespace, &wanted.service);
        let own = config.service(&self.id).filter(|_| wanted.is_local())?;
        own.called_address(&key)
    }

    /// Queries the agent for a name in its domain and returns the records as strings. If `is_agent_unresponsive` is
    /// set, the agent failed to respond earlier in this lookup, and only the cache is used.
    async fn records(
        &self,
        container: &CapturedContainer,
        name: String,
        kind: RecordType,
        is_agent_unresponsive: &Cell<bool>,
    ) -> Result<Vec<String>, ResponseCode> {
        let last = self.cached_answers.borrow().get(&name).cloned();
        if is_agent_unresponsive.get() {
            return last.ok_or(ResponseCode::ServFail);
        }
        let whole = Name::from_ascii(format!("{name}.{}.", container.plan.domain))
            .map_err(|_| ResponseCode::NXDomain)?;
        let mut query = Message::new(1, MessageType::Query, OpCode::Query);
        query.add_query(Query::query(whole, kind));
        let packet = query.to_vec().map_err(|_| ResponseCode::NXDomain)?;
        let agent_timeout = last.as_ref().map_or(AGENT_TIMEOUT, |_| REFRESH_TIMEOUT);
        let answer = timeout(agent_timeout, query_agent(container, &packet)).await;
        let answer = answer.ok().flatten();
        // Only a missing response marks the agent as unresponsive. An error for one name, such as a namespace the agent
        // may not read, does not affect other names.
        is_agent_unresponsive.set(answer.is_none());
        let Some(records) = answer.as_deref().and_then(record_strings) else {
            return last.ok_or(ResponseCode::ServFail);
        };
        let mut all = self.cached_answers.borrow_mut();
        if all.len() >= CACHED_ANSWERS_MAX && last.is_none() {
            all.clear();
        }
        all.insert(name, records.clone());
        Ok(records)
    }
}

/// Returns the answer records as strings, or `None` if the response is an error other than NXDOMAIN.
fn record_strings(response: &[u8]) -> Option<Vec<String>> {
    let response = Message::from_vec(response).ok()?;
    let records = response
        .answers
        .iter()
        .map(|record| record.data.to_string());
    [ResponseCode::NoError, ResponseCode::NXDomain]
        .contains(&response.metadata.response_code)
        .then(|| records.collect())
}

async fn query_resolver(container: &CapturedContainer, query: &[u8]) -> Option<Vec<u8>> {
    let socket = container.namespace.datagram_socket().await.ok()?;
    exchange(
        &socket,
        SocketAddr::new(container.plan.resolver?.into(), 53),
        query,
    )
    .await
}

/// Resolves a name in the agent's domain that only the container's resolver can answer, for example because the project
/// runs its own Consul.
async fn query_resolver_in_domain(container: &CapturedContainer, query: &[u8]) -> Option<Vec<u8>> {
    let resolved = timeout(UNKNOWN_NAME_TIMEOUT, query_resolver(container, query))
        .await
        .ok()??;
    // Use the answer only if the agent returns NXDOMAIN. Otherwise a resolver that forwards to the agent would reveal
    // other projects' services.
    (response_code(&resolved)? == ResponseCode::NoError
        && response_code(&query_agent(container, query).await?)? == ResponseCode::NXDomain)
        .then_some(resolved)
}

/// Sends a query to the agent, retrying until the timeout in case the agent is restarting.
async fn query_agent(container: &CapturedContainer, query: &[u8]) -> Option<Vec<u8>> {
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

/// Builds a DNS response locally. AAAA queries receive no records, because virtual addresses are IPv4.
fn response(
    query: &Message,
    code: ResponseCode,
    addresses: impl IntoIterator<Item = Ipv4Addr>,
) -> Option<Vec<u8>> {
    let question = query.queries.first()?;
    let mut response = Message::new(query.metadata.id, MessageType::Response, OpCode::Query);
    response.metadata.response_code = code;
    response.metadata.recursion_desired = query.metadata.recursion_desired;
    // Go's resolver treats a response without this flag as a referral.
    response.metadata.recursion_available = true;
    response.add_query(question.clone());
    for address in addresses
        .into_iter()
        .filter(|_| question.query_type() == RecordType::A)
    {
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
    fn response_has_address_for_a_query_and_no_records_for_aaaa() {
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
