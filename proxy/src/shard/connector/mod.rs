//! Selects endpoints and connects to them, falling back to another endpoint if a connection attempt fails.
//!
//! The connector's methods for HTTP are in `http::request_attempt` and `http::application`.

pub(super) mod attempt_budget;
pub(super) mod external;

use std::rc::Rc;
use std::sync::Arc;

use self::attempt_budget::AttemptBudget;
use super::RefusalCause;
use super::container_call::{ContainerCall, port_at};
use super::context::ShardContext;
use super::outbound::NO_GATEWAY;
use super::picker::EndpointPicker;
use super::pools::{ConnectionPools, UpstreamConnection, WAITED};
use crate::balance::{Endpoint, EndpointKey};
use crate::config::{MeshService, OutboundListener, UpstreamBranch};

/// A connection to the endpoint that was selected for a call.
pub(super) struct ConnectedEndpoint {
    pub(super) connection: UpstreamConnection,
    /// Named port to use at the endpoint, or `None` for the default port.
    pub(super) port: Option<Arc<str>>,
    pub(super) endpoint: Endpoint,
    /// True if the endpoint belongs to a failover target.
    pub(super) is_failover: bool,
}

/// The client side of a shard: its load balancing state and its connections to proxies and applications.
pub(super) struct EndpointConnector {
    pub(super) context: Rc<ShardContext>,
    pub(super) picker: EndpointPicker,
    pub(super) pools: ConnectionPools,
}

impl EndpointConnector {
    pub(super) fn new(context: Rc<ShardContext>) -> Self {
        Self {
            picker: EndpointPicker::new(context.clone()),
            pools: ConnectionPools::new(context.clone()),
            context,
        }
    }

    /// Connects to an endpoint that is not in `tried`. `branch` is an index into the upstream's branches.
    pub(super) async fn connect_to_endpoint(
        &self,
        service: &MeshService,
        outbound: &OutboundListener,
        branch: usize,
        call: Option<&ContainerCall>,
        tried: &mut Vec<EndpointKey>,
        budget: &mut AttemptBudget,
    ) -> Result<ConnectedEndpoint, RefusalCause> {
        let mut last = None;
        let branch = outbound
            .branches
            .get(branch)
            .ok_or(RefusalCause::new("proxy.no_endpoint"))?;
        while budget.allows_another() {
            let now = self.context.clock.monotonic();
            let Some((target, endpoint)) = self.picker.pick(branch, call, tried, now, None) else {
                break;
            };
            tried.push(endpoint.key());
            let reaching =
                self.pools
                    .connect_endpoint(service, target, &endpoint, branch.connect_timeout);
            match reaching.await {
                Ok(connection) => {
                    let now_after = self.context.clock.monotonic();
                    if matches!(
                        connection,
                        UpstreamConnection::Direct(_)
                            | UpstreamConnection::Plaintext(_)
                            | UpstreamConnection::BackendTls(_)
                    ) {
                        let took = now_after.saturating_sub(now);
                        endpoint.state.record_connection(took, now_after);
                    }
                    return Ok(ConnectedEndpoint {
                        connection,
                        port: port_at(call, target, &endpoint),
                        endpoint,
                        is_failover: branch.is_failover(target),
                    });
                }
                Err(cause) => {
                    // A call that only waited records no failure, because the task that performed the handshake does.
                    if cause.reason != WAITED {
                        self.picker.record_failure(target, &endpoint, cause.reason);
                    }
                    let took = self.context.clock.monotonic().saturating_sub(now);
                    budget.record(cause.reason, took);
                    last = Some(cause);
                }
            }
        }
        let is_fallback = call.is_some_and(|call| call.kubernetes_fallback(branch).is_some());
        Err(match last.filter(|_| !is_fallback) {
            Some(cause) if branch.is_outside_mesh() => cause.of_gateway(&outbound.destination),
            Some(cause) => cause,
            None => no_endpoint(branch, outbound),
        })
    }
}

pub(super) fn no_endpoint(branch: &UpstreamBranch, outbound: &OutboundListener) -> RefusalCause {
    let reason = if branch.is_outside_mesh() {
        NO_GATEWAY
    } else {
        "proxy.no_endpoint"
    };
    RefusalCause::with(reason, &branch.no_endpoint_detail(&outbound.destination))
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::ServerName;

    use super::*;
    use crate::balance::{BalancingPolicy, EndpointBalancer, OutlierDetection};
    use crate::config::{TcpOrUnixAddress, UpstreamTarget};
    use crate::shard::tests::{application, fixtures, unused_address};
    use crate::testing::{CLUSTER, TestMesh, run};
    use crate::tls::ProxyTls;

    #[test]
    fn failover_target_is_used_when_primary_refuses_connection() {
        run(async {
            let mesh = TestMesh::new(CLUSTER);
            let tls = ProxyTls::new(mesh.bundle());
            let client = tls
                .client_of(&mesh.leaf(&tls, "web"), vec![mesh.spiffe("db")], None)
                .unwrap();
            let target = |address| {
                let endpoint = Endpoint {
                    address,
                    weight: 1,
                    local_proxy_id: None,
                    state: Arc::default(),
                    behind: None,
                    is_plaintext: true,
                };
                UpstreamTarget {
                    service: "db".into(),
                    port: None,
                    server_name: ServerName::try_from("db").unwrap(),
                    client: client.clone(),
                    balancer: EndpointBalancer::new(
                        vec![endpoint],
                        BalancingPolicy::RoundRobin,
                        OutlierDetection::default(),
                    ),
                    is_outside_mesh: false,
                    backend: None,
                    peer: None,
                }
            };
            let listening = application("db").await;
            let targets = vec![target(unused_address().await), target(listening)];
            let outbound =
                OutboundListener::new("db", TcpOrUnixAddress::Tcp(unused_address().await), targets);
            let web = fixtures::service(&mesh, "web");
            let connector = EndpointConnector::new(fixtures::context());

            let mut tried = Vec::new();
            let connected = connector
                .connect_to_endpoint(
                    &web,
                    &outbound,
                    0,
                    None,
                    &mut tried,
                    &mut AttemptBudget::default(),
                )
                .await
                .unwrap();

            assert_eq!(connected.endpoint.address, listening);
            assert!(connected.is_failover);
            assert_eq!(tried.len(), 2);
        });
    }
}
