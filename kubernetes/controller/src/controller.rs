//! The controller's loops.
//!
//! Owns: what is watched, and when weft is read again. Never: writes without the lease, or before every watch is complete.

use std::net::Ipv4Addr;
use std::time::Duration;

use kube::runtime::watcher;
use tokio::sync::watch;
use weft_proto::clock::{Clock, SystemClock};

use crate::apply::{StatusReporter, StoredCluster, gateway_pods};
use crate::keys::{self, NodeTokenKey};
use crate::kube_api::{KubeApi, WatchedKind};
use crate::lease::ControllerLease;
use crate::login::AgentLogins;
use crate::objects::{
    CONSUL_GROUP, ClusterObjects, CustomObject, NamedObject, WatchedNode, WatchedPod,
    WatchedSecret, WatchedService, WatchedSlice,
};
use crate::options::ControllerOptions;
use crate::plan::gateway_api::{GATEWAY_GROUP, GATEWAY_KINDS};
use crate::plan::resources::KINDS;
use crate::plan::{ApiExtension, ClusterPlan};
use crate::weft_api::WeftApi;
use crate::{nodes, service_mirror};

/// Interval at which weft is read again, to undo what others have changed.
pub(crate) const READ_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Changes that arrive together lead to one plan.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// Selects the EndpointSlices that Kubernetes does not derive from a selector.
const NOT_OF_SELECTORS: &str =
    "endpointslice.kubernetes.io/managed-by!=endpointslice-controller.k8s.io";

pub(crate) struct ClusterController {
    pub(crate) options: ControllerOptions,
    pub(crate) kube: KubeApi,
    pub(crate) weft: WeftApi,
    pub(crate) key: NodeTokenKey,
    /// The cluster's DNS server.
    pub(crate) resolver: Option<Ipv4Addr>,
    pub(crate) services: WatchedKind<WatchedService>,
    pub(crate) namespaces: WatchedKind<NamedObject>,
    pub(crate) nodes: WatchedKind<WatchedNode>,
    pub(crate) pods: WatchedKind<WatchedPod>,
    resources: Vec<WatchedKind<CustomObject>>,
    slices: WatchedKind<WatchedSlice>,
    gateway_api: Vec<WatchedKind<CustomObject>>,
    api_extensions: Vec<WatchedKind<ApiExtension>>,
    tls_secrets: Option<WatchedKind<WatchedSecret>>,
    pub(crate) changed: watch::Sender<()>,
}

pub(crate) async fn run(options: ControllerOptions) -> anyhow::Result<()> {
    let (kube, clock) = (
        KubeApi::connect(&options.namespace).await?,
        SystemClock::new(),
    );
    let weft = WeftApi::new(
        &options,
        &keys::for_servers(&kube, &options, clock.wall()).await?,
    )?;
    let login_keys = keys::for_logins(&kube, clock.wall()).await?;
    let key = NodeTokenKey(login_keys.get("tls.key").cloned().unwrap_or_default());
    let logins = AgentLogins {
        kube: kube.clone(),
        weft: weft.clone(),
        cluster: options.cluster.clone(),
        key: key.clone(),
    };
    let changed = watch::Sender::new(());
    let settings = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let (all, has_gateways) = (watcher::Config::default, options.gateway_image.is_some());
    let controller = ClusterController {
        slices: kube.watch(
            "discovery.k8s.io/v1",
            ("EndpointSlice", all().labels(NOT_OF_SELECTORS)),
            &changed,
        ),
        gateway_api: GATEWAY_KINDS
            .iter()
            .filter(|_| has_gateways)
            .map(|(version, kind)| {
                kube.watch(
                    &format!("{GATEWAY_GROUP}/{version}"),
                    (kind, all()),
                    &changed,
                )
            })
            .collect(),
        api_extensions: [
            (
                "admissionregistration.k8s.io/v1",
                "ValidatingWebhookConfiguration",
            ),
            (
                "admissionregistration.k8s.io/v1",
                "MutatingWebhookConfiguration",
            ),
            ("apiextensions.k8s.io/v1", "CustomResourceDefinition"),
            ("apiregistration.k8s.io/v1", "APIService"),
        ]
        // The schema of one definition can have a megabyte.
        .map(|(version, kind)| kube.watch(version, (kind, all().page_size(10)), &changed))
        .into(),
        tls_secrets: has_gateways.then(|| {
            kube.watch(
                "v1",
                ("Secret", all().fields("type=kubernetes.io/tls")),
                &changed,
            )
        }),
        resolver: settings
            .lines()
            .find_map(|line| line.strip_prefix("nameserver")?.trim().parse().ok()),
        namespaces: kube.watch("v1", ("Namespace", all()), &changed),
        nodes: kube.watch("v1", ("Node", all()), &changed),
        pods: kube.watch("v1", ("Pod", all()), &changed),
        services: kube.watch("v1", ("Service", all()), &changed),
        resources: KINDS
            .iter()
            .map(|(kind, _)| {
                kube.watch(&format!("{CONSUL_GROUP}/v1alpha1"), (kind, all()), &changed)
            })
            .collect(),
        options,
        kube,
        weft,
        key,
        changed,
    };
    let lease = ControllerLease {
        kube: &controller.kube,
        holder: &controller.options.pod,
        clock: &clock,
    };
    let leading = async {
        loop {
            lease.acquire().await;
            tokio::select! {
                () = lease.hold() => {}
                () = controller.lead(&clock) => {}
            }
        }
    };
    let result = crate::until_terminated(async {
        tokio::select! {
            result = logins.serve(&login_keys) => result,
            never = leading => never,
        }
    });
    let result = result.await;
    lease.release().await;
    result
}

impl ClusterController {
    async fn lead(&self, clock: &dyn Clock) {
        let (planned, plans) = watch::channel(ClusterPlan::default());
        tokio::join!(
            self.follow(clock, planned),
            StatusReporter::new(&self.kube, clock).follow(plans.clone()),
            gateway_pods::follow(self, plans),
            nodes::follow(self),
            nodes::open_pods::follow(self, clock),
            service_mirror::follow(self)
        );
    }

    fn objects(&self) -> Option<ClusterObjects> {
        let (all, slices) = (
            |kinds: &[WatchedKind<CustomObject>]| {
                Some(
                    kinds
                        .iter()
                        .map(WatchedKind::list)
                        .collect::<Option<Vec<_>>>()?
                        .concat(),
                )
            },
            self.slices.list()?,
        );
        Some(ClusterObjects {
            namespaces: self.namespaces.list()?,
            nodes: self.nodes.list()?,
            pods: self.pods.list()?,
            services: self
                .services
                .list()?
                .iter()
                .map(|service| service.with_slices(&slices))
                .collect(),
            resources: all(&self.resources)?,
            gateway_api: all(&self.gateway_api)?,
            // They only lead to warnings, so the plan does not wait for them.
            api_extensions: self
                .api_extensions
                .iter()
                .filter_map(WatchedKind::list)
                .flatten()
                .collect(),
            tls_secrets: self
                .tls_secrets
                .as_ref()
                .map_or(Some(Vec::new()), WatchedKind::list)?,
        })
    }

    async fn follow(&self, clock: &dyn Clock, planned: watch::Sender<ClusterPlan>) {
        let (mut changes, mut stored, mut logged) = (
            self.changed.subscribe(),
            None::<(StoredCluster, Duration)>,
            String::new(),
        );
        loop {
            changes.mark_unchanged();
            let Some(objects) = self.objects() else {
                let _ = changes.changed().await;
                continue;
            };
            let round = async {
                let (mut known, read_at) = match stored
                    .take()
                    .filter(|(_, at)| clock.monotonic() < *at + READ_INTERVAL)
                {
                    Some(stored) => stored,
                    None => (StoredCluster::read(self).await?, clock.monotonic()),
                };
                planned.send_replace(known.apply(self, &objects).await?);
                anyhow::Ok((known, read_at))
            };
            match round.await {
                Ok((mut known, read_at)) => {
                    if !std::mem::take(&mut logged).is_empty() {
                        tracing::info!("weft agrees with Kubernetes again");
                    }
                    tokio::select! {
                        () = tokio::time::sleep((read_at + READ_INTERVAL).saturating_sub(clock.monotonic())) => {}
                        () = known.outside_change(&self.weft, clock) => {}
                        _ = changes.changed() => {}
                    }
                    stored = Some((known, read_at));
                    tokio::time::sleep(BATCH_DELAY).await;
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    if error != logged {
                        tracing::warn!(error, "cannot write to the servers; retrying");
                    }
                    logged = error;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}
