//! Holds the SYN of a container's or pod's outbound connection, so that connecting to a closed port fails with
//! "connection refused" (ADR 65).
//!
//! A call is refused only if it is certain to fail. This is not authorization: a released call takes the normal path
//! through the proxy.

use std::cell::RefCell;
use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use weft_base::Backoff;
use weft_capture::{HEARTBEAT_INTERVAL, HeldCalls, HeldPacket, NetworkNamespace};
use weft_proto::traffic_names::{OUTSIDE, UNKNOWN_DESTINATION};

use super::connector::attempt_budget::TRIES;
use super::connector::no_endpoint;
use super::container_call::{CalledAddress, ContainerCall, InstanceChoice, port_at};
use super::destinations::CallDestination;
use super::egress::{connect_outside, outside_failure};
use super::listen::pause;
use super::listener_query::check_listener;
use super::outbound::outbound_pair;
use super::recorder::ConnectionAddresses;
use super::{ProxyShard, RefusalCause};
use crate::config::{CapturedContainer, MeshService, OutboundListener};
use crate::numbered_port::NumberedPort;
use crate::task::spawn_boxed;

/// Maximum number of held calls per container. Further calls are released without a check.
const HELD_MAX: usize = 1_024;
/// Time for which a pre-established external connection is kept for a released call.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Time to wait for the agent to enable capture for a container that already has a proxy. On a loaded host, this
/// can take several seconds.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(10);
const CAPTURE_PAUSE: Duration = Duration::from_millis(10);
/// Time to wait for notice that a container is stopping. An application may close its port before the proxy learns of
/// the stop signal.
const STOP_NOTICE_TIMEOUT: Duration = Duration::from_millis(300);
/// Backoff for opening the socket that receives held calls. Opening fails briefly during a takeover, and keeps failing
/// until an outdated capture helper is upgraded.
const OPEN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(30));
/// Number of failed attempts after which a takeover is ruled out as the cause and a warning is logged.
const FAILURES_BEFORE_WARNING: u32 = 10;

struct CallHolder {
    shard: Rc<ProxyShard>,
    /// Id of the container's proxy.
    id: Arc<str>,
    namespace: Arc<NetworkNamespace>,
    /// Source and destination addresses of the calls currently being held.
    held: RefCell<HashSet<(SocketAddr, SocketAddr)>>,
    /// Cache of remote destinations known to be listening, valid for one second of the shard's clock.
    listening: RefCell<(u32, HashSet<SocketAddr>)>,
}

struct RefusedCall {
    destination: Arc<str>,
    cause: RefusalCause,
    /// True if the called host did not respond at all. Sending a reset would wrongly suggest that the host is up.
    is_unreachable: bool,
}

/// Returns a future that handles held calls for proxy `id`. Opening the socket is attempted before this function
/// returns, so that the container's first capture rules already hold calls.
pub(super) fn serve(
    shard: Rc<ProxyShard>,
    id: Arc<str>,
    namespace: Arc<NetworkNamespace>,
) -> impl Future<Output = ()> {
    let opened = namespace.hold_calls();
    let holder = Rc::new(CallHolder {
        shard,
        id,
        namespace,
        held: RefCell::default(),
        listening: RefCell::default(),
    });
    async move {
        let calls = match opened {
            Ok(calls) => calls,
            Err(_) => holder.open_later().await,
        };
        let mut heartbeats = tokio::time::interval(HEARTBEAT_INTERVAL);
        loop {
            tokio::select! {
                _ = heartbeats.tick() => { holder.namespace.heartbeat().await; }
                call = calls.next() => match call {
                    Ok(call) => holder.hold(call),
                    Err(error) => pause(&error).await,
                },
            }
        }
    }
}

impl CallHolder {
    async fn open_later(&self) -> HeldCalls {
        let mut failures = 0_u32;
        loop {
            failures = failures.saturating_add(1);
            sleep(OPEN_BACKOFF.pause_after(failures)).await;
            match self.namespace.hold_calls() {
                Ok(calls) => return calls,
                Err(error) if failures == FAILURES_BEFORE_WARNING => {
                    tracing::warn!(
                        reason = "container.helper",
                        proxy.id = %self.id,
                        %error,
                        "calls to closed ports are reset, not refused: upgrade weft capture, and give it the capability NET_RAW"
                    );
                }
                Err(_) => {}
            }
        }
    }

    fn hold(self: &Rc<Self>, call: HeldPacket) {
        let from = call.from;
        let to = call.to;
        let has_room = self.held.borrow().len() < HELD_MAX;
        if !self.held.borrow_mut().insert((from, to)) {
            return;
        }
        let service = self
            .shard
            .context
            .config()
            .service(&self.id)
            .filter(|_| has_room)
            .cloned();
        let holder = self.clone();
        let work = self.shard.connections.count_connection();
        spawn_boxed(async move {
            let refusal = match &service {
                Some(service) => holder.refusal(service, &call).await,
                None => None,
            };
            // Ignore send errors, because the caller retransmits its SYN.
            let _ = match refusal {
                Some(refused) if refused.is_unreachable => {
                    holder.namespace.report_unreachable(&call).await
                }
                Some(_) => holder.namespace.refuse(&call).await,
                None => holder.namespace.release(&call).await,
            };
            holder.held.borrow_mut().remove(&(from, to));
            drop(work);
        });
    }

    async fn refusal(&self, service: &Arc<MeshService>, call: &HeldPacket) -> Option<RefusedCall> {
        let refused = self.check(service, call).await.err()?;
        let ends = ConnectionAddresses {
            remote: Some(&call.from),
            upstream: Some(&call.to),
            local: None,
        };
        self.shard.recorder.refused(
            service,
            &outbound_pair(service, refused.destination.clone()),
            &refused.cause,
            ends,
        );
        Some(refused)
    }

    async fn check(
        &self,
        service: &Arc<MeshService>,
        call: &HeldPacket,
    ) -> Result<(), RefusedCall> {
        let (Some(captured), Some(container)) = (&service.captured, service.container()) else {
            return Ok(());
        };
        let context = &self.shard.context;
        let to = call.to;
        let meaning = || CalledAddress::of(&context.config(), service, to.ip());
        if let Some(CalledAddress::Instance(called)) = meaning() {
            self.wait_until_settled(&called, to).await;
        }
        let (destination, checked) = match self
            .shard
            .destinations
            .find_destination(service, captured, to)
            .await
        {
            Some(Err(cause)) => (UNKNOWN_DESTINATION.into(), Err(cause)),
            Some(Ok(CallDestination::Container(called, inner))) => (
                called.name.clone(),
                check_listener(&called, Some(&NumberedPort::from(inner).name())).await,
            ),
            Some(Ok(CallDestination::Upstream(service, outbound, call))) => (
                outbound.destination.clone(),
                self.check_upstream(&service, &outbound, &call).await,
            ),
            None => {
                let is_in_mesh =
                    || meaning().is_some() || self.shard.destinations.is_in_mesh(service, to);
                let connected = tokio::select! {
                    biased;
                    // The address turned out to belong to a container that has just started.
                    () = context.wait_for(|| is_in_mesh().then_some(())) => None,
                    connected = self.connect_early(service, container, call) => Some(connected),
                };
                let Some(connected) = connected else {
                    return Box::pin(self.check(service, call)).await;
                };
                return connected.map_err(|error| RefusedCall {
                    destination: OUTSIDE.into(),
                    cause: outside_failure(to, &error),
                    is_unreachable: error.kind() != io::ErrorKind::ConnectionRefused,
                });
            }
        };
        checked.map_err(|cause| RefusedCall {
            destination,
            cause,
            is_unreachable: false,
        })
    }

    /// Waits for the agent to catch up with a container that is starting or stopping.
    async fn wait_until_settled(&self, called: &MeshService, to: SocketAddr) {
        let Some(container) = called.container() else {
            return;
        };
        // Wait for the called container's capture rules, which are needed to preserve the caller's source address.
        let context = &self.shard.context;
        let capturing = async {
            while !container.namespace.heartbeat().await
                && context.config().service(&called.id).is_some()
            {
                sleep(CAPTURE_PAUSE).await;
            }
        };
        let _ = timeout(CAPTURE_TIMEOUT, capturing).await;
        let has_replica = context
            .config()
            .services
            .iter()
            .any(|other| other.name == called.name && other.id != called.id);
        if has_replica && !container.namespace.has_listener(to).await {
            let is_stopping = || {
                context
                    .config()
                    .service(&called.id)
                    .and_then(|now| now.container())
                    .is_none_or(|now| now.plan.is_stopping)
            };
            let _ = timeout(
                STOP_NOTICE_TIMEOUT,
                context.wait_for(|| is_stopping().then_some(())),
            )
            .await;
        }
    }

    /// Connects to an external host ahead of the call, unless routing depends on a host name in the call's first bytes.
    async fn connect_early(
        &self,
        service: &MeshService,
        container: &CapturedContainer,
        call: &HeldPacket,
    ) -> io::Result<()> {
        let from = call.from;
        let to = call.to;
        let passes = self
            .shard
            .context
            .config()
            .egress
            .as_ref()
            .is_some_and(|policy| {
                !policy.plan.denies_others
                    && !policy.has_names_at(to.port())
                    && policy
                        .destination(&service.name, &to.ip().to_string(), to.port())
                        .is_none()
            });
        if passes {
            let early = container.early_connections.clone();
            early.put(from, to, connect_outside(service, to).await?);
            spawn_boxed(async move {
                sleep(ARRIVAL_TIMEOUT).await;
                early.discard(from, to);
            });
        }
        Ok(())
    }

    /// Returns an error if none of the instances that the call could be routed to is listening.
    async fn check_upstream(
        &self,
        service: &Arc<MeshService>,
        outbound: &Arc<OutboundListener>,
        call: &ContainerCall,
    ) -> Result<(), RefusalCause> {
        if outbound.routes.iter().any(|route| {
            route.response.is_some() || route.fault.is_some() || route.retries.most > 0
        }) {
            return Ok(());
        }
        let config = self.shard.context.config().clone();
        let mut candidates = Vec::new();
        for branch in &outbound.branches {
            if let Some((target, endpoint)) = call.kubernetes_fallback(branch) {
                let pools = &self.shard.connector.pools;
                let connecting =
                    pools.connect_endpoint(service, target, &endpoint, branch.connect_timeout);
                if connecting.await.is_ok() {
                    return Ok(());
                }
                continue;
            }
            if let InstanceChoice::Called(target, endpoint) = call.choose(&config, branch, &[]) {
                let is_only_one = matches!(
                    call.choose(&config, branch, &[endpoint.key()]),
                    InstanceChoice::Failed
                );
                candidates.push((target, endpoint));
                if is_only_one {
                    continue;
                }
            }
            let all = branch.targets.iter().flat_map(|target| {
                target
                    .balancer
                    .endpoints()
                    .iter()
                    .filter(move |endpoint| call.may_reach(target, endpoint))
                    .map(move |endpoint| (target, endpoint.clone()))
            });
            candidates.extend(all.take(TRIES + 1));
        }
        let mut refusal = outbound
            .branches
            .first()
            .filter(|_| candidates.is_empty())
            .map(|branch| no_endpoint(branch, outbound));
        // Skip the check, because a service with this many healthy instances is not still starting.
        if candidates.len() > TRIES {
            return Ok(());
        }
        let mut elsewhere = Vec::new();
        for (target, endpoint) in candidates {
            let port = port_at(Some(call), target, &endpoint);
            match self.shard.context.service_here(&endpoint) {
                Some(here) => match check_listener(&here, port.as_deref()).await {
                    Ok(()) => return Ok(()),
                    Err(cause) => refusal = Some(cause),
                },
                None => elsewhere.push((target, endpoint, port)),
            }
        }
        if !elsewhere.is_empty() && self.listening_now().contains(&call.to) {
            return Ok(());
        }
        let mut queries = JoinSet::new();
        for (target, endpoint, port) in elsewhere {
            let shard = self.shard.clone();
            let service = service.clone();
            let target = target.clone();
            queries.spawn_local(async move {
                shard
                    .connector
                    .query_listener(&service, &target, &endpoint, port.as_deref())
                    .await
            });
        }
        while let Some(result) = queries.join_next().await {
            let Ok(Err(cause)) = result else {
                // Let the remaining queries finish, because the remote proxy would count an aborted handshake as a
                // failure.
                queries.detach_all();
                self.listening_now().insert(call.to);
                return Ok(());
            };
            refusal = Some(cause);
        }
        refusal.map_or(Ok(()), Err)
    }

    fn listening_now(&self) -> std::cell::RefMut<'_, HashSet<SocketAddr>> {
        let now = self.shard.context.tick.get();
        std::cell::RefMut::map(self.listening.borrow_mut(), |(second, destinations)| {
            if std::mem::replace(second, now) != now {
                destinations.clear();
            }
            destinations
        })
    }
}
