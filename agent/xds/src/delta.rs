//! The state of one stream of the incremental xDS protocol: what an Envoy has, and what it needs next.
//!
//! Owns: the order in which resources are sent. Clusters come before the listeners and routes that use them, and go after
//! these have gone, so that no request finds its cluster missing. What Envoy refuses is kept from it until it changes or
//! [`DeltaSession::retry_refused`] is called; Envoy goes on with the last version that it has accepted.
//! Never: reads a stream or a clock.
//! Source: Envoy docs, "xDS REST and gRPC protocol", "Incremental xDS", "Eventual consistency considerations".

use std::collections::{BTreeMap, BTreeSet};

use envoy_types::pb::envoy::service::discovery::v3::{
    DeltaDiscoveryRequest, DeltaDiscoveryResponse, Resource,
};
use envoy_types::pb::google::protobuf::Any;
use sha2::{Digest as _, Sha256};

use super::convert::{EnvoyResources, ResourceMap};

/// Subscribes to all resources of a type.
const WILDCARD: &str = "*";
/// Stands for a version that this session does not know.
const UNKNOWN_VERSION: &str = "";
/// Length of a version: enough of a hash to tell two configurations of one resource apart.
const VERSION_BYTES: usize = 12;
/// Number of [`DeltaSession::tick`]s after the last change of the clusters. Until then, listeners and routes wait for the
/// endpoints of new clusters; afterwards, unused clusters are removed. Requests that are on their way finish before.
const SETTLED_TICKS: u8 = 2;

/// A type of resources, in the order in which they are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ResourceKind {
    Cluster,
    Endpoints,
    Listener,
    Route,
}

impl ResourceKind {
    pub(crate) const ALL: [Self; 4] = [Self::Cluster, Self::Endpoints, Self::Listener, Self::Route];

    pub(crate) const fn type_url(self) -> &'static str {
        match self {
            Self::Cluster => "type.googleapis.com/envoy.config.cluster.v3.Cluster",
            Self::Endpoints => "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
            Self::Listener => "type.googleapis.com/envoy.config.listener.v3.Listener",
            Self::Route => "type.googleapis.com/envoy.config.route.v3.RouteConfiguration",
        }
    }

    /// The name in metrics and messages.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "clusters",
            Self::Endpoints => "endpoints",
            Self::Listener => "listeners",
            Self::Route => "routes",
        }
    }

    fn of_url(url: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.type_url() == url)
    }
}

/// One stream with an Envoy.
#[derive(Debug, Default)]
pub(crate) struct DeltaSession {
    clusters: KindState,
    endpoints: KindState,
    listeners: KindState,
    routes: KindState,
    /// Until it is known what Envoy is to have, Envoy keeps what it has.
    has_resources: bool,
    responses: u64,
    /// Since the last change of the clusters or the first subscription to a type.
    ticks: u8,
}

/// The resources of one type.
#[derive(Debug, Default)]
struct KindState {
    /// What Envoy is to have, with versions.
    wanted: BTreeMap<String, (String, Any)>,
    /// `None`: Envoy has not subscribed to this type yet.
    subscription: Option<NameSubscription>,
    /// Versions that Envoy has.
    held: BTreeMap<String, String>,
    pending: Option<PendingResponse>,
    /// Versions that Envoy has refused.
    refused: BTreeMap<String, String>,
    /// Envoy's reason for the last refusal; `None`: the last response was accepted.
    error: Option<String>,
}

#[derive(Debug)]
enum NameSubscription {
    All,
    Names(BTreeSet<String>),
}

/// A response that Envoy has not answered yet.
#[derive(Debug)]
struct PendingResponse {
    nonce: String,
    /// `None`: the resource is removed.
    versions: BTreeMap<String, Option<String>>,
}

impl DeltaSession {
    /// Replaces what Envoy is to have.
    pub(crate) fn set_resources(&mut self, resources: &EnvoyResources) {
        self.has_resources = true;
        if self.clusters.set_wanted(&resources.clusters) {
            self.ticks = 0;
        }
        self.endpoints.set_wanted(&resources.endpoints);
        self.listeners.set_wanted(&resources.listeners);
        self.routes.set_wanted(&resources.routes);
    }

    /// Processes a request: a subscription, an acknowledgement, or both. Returns the type and Envoy's message if it has
    /// refused a response.
    pub(crate) fn receive(
        &mut self,
        request: &DeltaDiscoveryRequest,
    ) -> Option<(ResourceKind, String)> {
        let kind = ResourceKind::of_url(&request.type_url)?;
        let answered = self.kind_mut(kind).answer(request);
        if self.kind_mut(kind).subscribe(kind, request) {
            self.ticks = 0;
        }
        answered?.err().map(|message| (kind, message))
    }

    /// The next response; `None`: Envoy has everything, or has to answer first.
    pub(crate) fn next_response(&mut self) -> Option<(ResourceKind, DeltaDiscoveryResponse)> {
        if !self.has_resources {
            return None;
        }
        for kind in ResourceKind::ALL {
            let state = self.kind(kind);
            // Envoy acknowledges clusters only when it has their endpoints, so these must not wait for that.
            if kind == ResourceKind::Cluster && state.pending.is_some() {
                continue;
            }
            let is_early = kind > ResourceKind::Endpoints && self.clusters.pending.is_some();
            if state.pending.is_some() || is_early {
                return None;
            }
            let mut changes = state.additions();
            if kind == ResourceKind::Listener {
                // In the same response: the new listener may have the port of the old one.
                changes.extend(state.removals());
            }
            if !changes.is_empty() {
                return Some((kind, self.respond(kind, changes)));
            }
            let is_settled = self.ticks >= SETTLED_TICKS;
            if kind == ResourceKind::Endpoints && !is_settled && self.lacks_endpoints() {
                return None;
            }
        }
        let removed = self.clusters.removals();
        let is_unused =
            self.ticks >= SETTLED_TICKS && self.listeners.is_settled() && self.routes.is_settled();
        (is_unused && !removed.is_empty()).then(|| {
            let kind = ResourceKind::Cluster;
            (kind, self.respond(kind, removed))
        })
    }

    /// To be called at intervals of a few seconds.
    pub(crate) const fn tick(&mut self) {
        self.ticks = self.ticks.saturating_add(1);
    }

    /// Lets refused resources be sent again: the cause may be gone, such as another program at a port.
    pub(crate) fn retry_refused(&mut self) {
        for kind in ResourceKind::ALL {
            self.kind_mut(kind).refused.clear();
        }
    }

    /// Types whose last response was refused, with Envoy's messages.
    pub(crate) fn refusals(&self) -> impl Iterator<Item = (ResourceKind, &str)> {
        let all = ResourceKind::ALL.into_iter();
        all.filter_map(|kind| Some((kind, self.kind(kind).error.as_deref()?)))
    }

    /// Whether Envoy has accepted clusters for which it has not requested endpoints yet.
    fn lacks_endpoints(&self) -> bool {
        let mut names = self.endpoints.wanted.keys();
        names.any(|name| !self.endpoints.is_subscribed(name) && self.clusters.is_current(name))
    }

    fn respond(
        &mut self,
        kind: ResourceKind,
        versions: BTreeMap<String, Option<String>>,
    ) -> DeltaDiscoveryResponse {
        self.responses += 1;
        let nonce = self.responses.to_string();
        if kind == ResourceKind::Cluster {
            // Envoy waits for the endpoints of a changed cluster, even if they are the same as before.
            versions.keys().for_each(|name| self.endpoints.forget(name));
        }
        let state = self.kind_mut(kind);
        let (added, removed): (Vec<_>, Vec<_>) =
            versions.iter().partition(|(_, version)| version.is_some());
        let resources = added.into_iter().filter_map(|(name, _)| {
            let (version, resource) = state.wanted.get(name)?;
            Some(Resource {
                name: name.clone(),
                version: version.clone(),
                resource: Some(resource.clone()),
                ..Resource::default()
            })
        });
        let response = DeltaDiscoveryResponse {
            resources: resources.collect(),
            type_url: kind.type_url().to_owned(),
            removed_resources: removed.into_iter().map(|(name, _)| name.clone()).collect(),
            nonce: nonce.clone(),
            ..DeltaDiscoveryResponse::default()
        };
        state.pending = Some(PendingResponse { nonce, versions });
        response
    }

    const fn kind(&self, kind: ResourceKind) -> &KindState {
        match kind {
            ResourceKind::Cluster => &self.clusters,
            ResourceKind::Endpoints => &self.endpoints,
            ResourceKind::Listener => &self.listeners,
            ResourceKind::Route => &self.routes,
        }
    }

    const fn kind_mut(&mut self, kind: ResourceKind) -> &mut KindState {
        match kind {
            ResourceKind::Cluster => &mut self.clusters,
            ResourceKind::Endpoints => &mut self.endpoints,
            ResourceKind::Listener => &mut self.listeners,
            ResourceKind::Route => &mut self.routes,
        }
    }
}

impl KindState {
    /// Returns whether anything has changed.
    fn set_wanted(&mut self, resources: &ResourceMap) -> bool {
        let mut before = std::mem::take(&mut self.wanted);
        let mut is_changed = false;
        let versions = resources.iter().map(|(name, resource)| {
            let same = before.remove(name).filter(|(_, known)| known == resource);
            is_changed |= same.is_none();
            let wanted = same.unwrap_or_else(|| (version_of(resource), resource.clone()));
            (name.clone(), wanted)
        });
        self.wanted = versions.collect();
        is_changed || !before.is_empty()
    }

    /// Lets a resource be sent again.
    fn forget(&mut self, name: &str) {
        self.held.remove(name);
        if let Some(pending) = &mut self.pending {
            pending.versions.remove(name);
        }
    }

    /// The outcome of the pending response, if the request answers it. The error is Envoy's message.
    fn answer(&mut self, request: &DeltaDiscoveryRequest) -> Option<Result<(), String>> {
        let pending = self
            .pending
            .take_if(|pending| pending.nonce == request.response_nonce)?;

        let Some(error) = &request.error_detail else {
            for (name, version) in pending.versions {
                self.refused.remove(&name);
                match version {
                    Some(version) => self.held.insert(name, version),
                    None => self.held.remove(&name),
                };
            }
            self.error = None;
            return Some(Ok(()));
        };
        // Envoy may have accepted some of the resources. It does not tell which.
        for (name, version) in pending.versions {
            self.held.insert(name.clone(), UNKNOWN_VERSION.to_owned());
            self.refused.insert(name, version.unwrap_or_default());
        }
        self.error = Some(error.message.clone());
        Some(Err(error.message.clone()))
    }

    /// Returns whether this is the first subscription to the type.
    fn subscribe(&mut self, kind: ResourceKind, request: &DeltaDiscoveryRequest) -> bool {
        let names = &request.resource_names_subscribe;
        let Some(subscription) = &mut self.subscription else {
            let has_wildcard = matches!(kind, ResourceKind::Cluster | ResourceKind::Listener);
            let is_for_all = names.is_empty() || names.iter().any(|name| name == WILDCARD);
            self.subscription = Some(if has_wildcard && is_for_all {
                NameSubscription::All
            } else {
                NameSubscription::Names(names.iter().cloned().collect())
            });
            // An Envoy that was connected before still has these.
            let held = request.initial_resource_versions.iter();
            self.held = held
                .map(|(name, version)| (name.clone(), version.clone()))
                .collect();
            return true;
        };
        // A resource that is subscribed to again has to be sent again.
        for name in names {
            self.held.remove(name);
        }
        if let NameSubscription::Names(known) = subscription {
            known.extend(names.iter().cloned());
            for name in &request.resource_names_unsubscribe {
                known.remove(name);
                self.held.remove(name);
            }
        }
        false
    }

    fn is_subscribed(&self, name: &str) -> bool {
        match &self.subscription {
            None => false,
            Some(NameSubscription::All) => true,
            Some(NameSubscription::Names(names)) => names.contains(name),
        }
    }

    /// Whether Envoy has the wanted version.
    fn is_current(&self, name: &str) -> bool {
        let wanted = self.wanted.get(name).map(|(version, _)| version);
        wanted.is_some() && wanted == self.held.get(name)
    }

    /// New and changed resources, without those that Envoy has refused.
    fn additions(&self) -> BTreeMap<String, Option<String>> {
        let wanted = self.wanted.iter();
        let missing = wanted.filter(|(name, (version, _))| {
            self.is_subscribed(name)
                && !self.is_current(name)
                && self.refused.get(*name) != Some(version)
        });
        let missing = missing.map(|(name, (version, _))| (name.clone(), Some(version.clone())));
        missing.collect()
    }

    fn removals(&self) -> BTreeMap<String, Option<String>> {
        let held = self.held.keys();
        let gone = held.filter(|name| {
            !self.wanted.contains_key(*name) && self.refused.get(*name) != Some(&String::new())
        });
        gone.map(|name| (name.clone(), None)).collect()
    }

    /// Whether Envoy has all resources that it has subscribed to, in their newest versions.
    fn is_settled(&self) -> bool {
        let mut wanted = self.wanted.keys();
        let has_all = wanted.all(|name| !self.is_subscribed(name) || self.is_current(name));
        self.pending.is_none() && has_all
    }
}

fn version_of(resource: &Any) -> String {
    hex::encode(&Sha256::digest(&resource.value)[..VERSION_BYTES])
}

#[cfg(test)]
mod tests {
    use envoy_types::pb::google::rpc::Status;

    use super::ResourceKind::{Cluster, Endpoints, Listener, Route};
    use super::*;

    /// Resources whose content is a text, from `name=content` with spaces between them.
    fn map(text: &str) -> ResourceMap {
        let pairs = text
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        let resource = |value: &str| Any {
            type_url: String::new(),
            value: value.as_bytes().to_vec(),
        };
        pairs
            .map(|(name, value)| (name.to_owned(), resource(value)))
            .collect()
    }

    /// Each service has a cluster, endpoints, a listener and a route.
    fn resources(services: &str) -> EnvoyResources {
        EnvoyResources {
            clusters: map(services),
            endpoints: map(services),
            listeners: map(services),
            routes: map(services),
            ..EnvoyResources::default()
        }
    }

    fn subscribe(kind: ResourceKind, names: &[&str]) -> DeltaDiscoveryRequest {
        DeltaDiscoveryRequest {
            type_url: kind.type_url().to_owned(),
            resource_names_subscribe: names.iter().map(|name| (*name).to_owned()).collect(),
            ..DeltaDiscoveryRequest::default()
        }
    }

    /// What the next response contains, such as `clusters a b -c`.
    fn next(session: &mut DeltaSession) -> Option<(String, DeltaDiscoveryRequest)> {
        let (kind, response) = session.next_response()?;
        let added = response.resources.iter().map(|one| one.name.clone());
        let removed = response
            .removed_resources
            .iter()
            .map(|name| format!("-{name}"));
        let parts = [kind.as_str().to_owned()].into_iter();
        let parts: Vec<String> = parts.chain(added).chain(removed).collect();
        let answer = DeltaDiscoveryRequest {
            type_url: response.type_url,
            response_nonce: response.nonce,
            ..DeltaDiscoveryRequest::default()
        };
        Some((parts.join(" "), answer))
    }

    /// Accepts responses until there is none.
    fn accept_all(session: &mut DeltaSession) -> Vec<String> {
        let mut sent = Vec::new();
        while let Some((text, answer)) = next(session) {
            assert_eq!(session.receive(&answer), None);
            sent.push(text);
        }
        sent
    }

    /// Lets so much time pass that unused clusters are removed.
    fn wait(session: &mut DeltaSession) {
        for _ in 0..SETTLED_TICKS {
            session.tick();
        }
    }

    /// A session whose Envoy has the services.
    fn settled(services: &str) -> DeltaSession {
        let mut session = DeltaSession::default();
        let wanted = resources(services);
        session.set_resources(&wanted);
        let names: Vec<&str> = wanted.clusters.keys().map(String::as_str).collect();
        for (kind, names) in [
            (Cluster, &[][..]),
            (Endpoints, &names),
            (Listener, &[]),
            (Route, &names),
        ] {
            session.receive(&subscribe(kind, names));
        }
        accept_all(&mut session);
        session
    }

    #[test]
    fn a_new_envoy_gets_clusters_first() {
        let mut session = DeltaSession::default();
        session.set_resources(&resources("a=1"));
        assert!(next(&mut session).is_none(), "nothing is subscribed to");
        session.receive(&subscribe(Cluster, &[]));
        session.receive(&subscribe(Listener, &[]));
        let (text, answer) = next(&mut session).unwrap();
        assert_eq!(text, "clusters a");
        assert!(next(&mut session).is_none(), "Envoy has to answer first");
        session.receive(&answer);
        assert!(
            next(&mut session).is_none(),
            "its endpoints are not there yet"
        );
        session.receive(&subscribe(Endpoints, &["a"]));
        assert_eq!(accept_all(&mut session), ["endpoints a", "listeners a"]);
        session.receive(&subscribe(Route, &["a"]));
        assert_eq!(accept_all(&mut session), ["routes a"]);
    }

    #[test]
    fn a_cluster_goes_after_what_used_it() {
        let mut session = settled("a=1 b=1");
        session.set_resources(&resources("a=1 c=1"));
        assert_eq!(accept_all(&mut session), ["clusters c"]);
        session.receive(&subscribe(Endpoints, &["c"]));
        let (text, answer) = next(&mut session).unwrap();
        assert_eq!(text, "endpoints c");
        session.receive(&answer);
        let (text, answer) = next(&mut session).unwrap();
        assert_eq!(text, "listeners c -b");
        assert!(
            next(&mut session).is_none(),
            "the old listener is still there"
        );
        session.receive(&answer);
        session.receive(&subscribe(Route, &["c"]));
        assert_eq!(accept_all(&mut session), ["routes c"]);
        wait(&mut session);
        assert_eq!(accept_all(&mut session), ["clusters -b"]);
    }

    #[test]
    fn endpoints_follow_their_changed_cluster_before_it_is_acknowledged() {
        let mut session = settled("a=1 b=1");
        let mut changed = resources("a=1 b=1");
        changed.clusters = map("a=1 b=2");
        changed.routes = map("a=2 b=1");
        session.set_resources(&changed);
        let (text, clusters_accepted) = next(&mut session).unwrap();
        assert_eq!(text, "clusters b");
        assert_eq!(accept_all(&mut session), ["endpoints b"]);
        session.receive(&clusters_accepted);
        assert_eq!(accept_all(&mut session), ["routes a"]);
    }

    #[test]
    fn an_envoy_keeps_what_it_has_until_its_plan_is_known() {
        let mut session = DeltaSession::default();
        for kind in [Cluster, Listener] {
            session.receive(&DeltaDiscoveryRequest {
                initial_resource_versions: [("a".to_owned(), "1".to_owned())].into(),
                ..subscribe(kind, &[])
            });
        }
        wait(&mut session);
        assert!(next(&mut session).is_none());
        session.set_resources(&resources(""));
        assert_eq!(accept_all(&mut session), ["listeners -a", "clusters -a"]);
    }

    #[test]
    fn a_refused_version_is_not_sent_again_and_its_cluster_stays() {
        let mut session = settled("a=1 b=1");
        let mut changed = resources("a=1");
        changed.listeners = map("a=2");
        session.set_resources(&changed);
        let (text, answer) = next(&mut session).unwrap();
        assert_eq!(text, "listeners a -b");
        let refusal = DeltaDiscoveryRequest {
            error_detail: Some(Status {
                message: "bad port".to_owned(),
                ..Status::default()
            }),
            ..answer
        };
        let refused = Some((Listener, "bad port".to_owned()));
        assert_eq!(session.receive(&refusal), refused);
        assert_eq!(
            session.refusals().collect::<Vec<_>>(),
            [(Listener, "bad port")]
        );
        wait(&mut session);
        assert!(next(&mut session).is_none(), "the old listener needs b");
        session.retry_refused();
        assert_eq!(accept_all(&mut session), ["listeners a -b", "clusters -b"]);
        assert_eq!(session.refusals().count(), 0);
    }

    #[test]
    fn an_envoy_that_returns_gets_only_what_has_changed() {
        let wanted = resources("a=1 b=2");
        let mut session = DeltaSession::default();
        session.set_resources(&wanted);
        let request = DeltaDiscoveryRequest {
            initial_resource_versions: [("a", "1"), ("b", "1"), ("old", "1")]
                .map(|(name, text)| (name.to_owned(), version_of(&map(&format!("x={text}"))["x"])))
                .into(),
            ..subscribe(Cluster, &[])
        };
        session.receive(&request);
        let (text, answer) = next(&mut session).unwrap();
        assert_eq!(text, "clusters b");
        session.receive(&answer);
        session.receive(&subscribe(Endpoints, &["a", "b"]));
        assert_eq!(accept_all(&mut session), ["endpoints a b"]);
        wait(&mut session);
        assert_eq!(accept_all(&mut session), ["clusters -old"]);
    }

    #[test]
    fn listeners_do_not_wait_forever() {
        let mut session = DeltaSession::default();
        session.set_resources(&resources("a=1"));
        session.receive(&subscribe(Cluster, &[]));
        session.receive(&subscribe(Listener, &[]));
        assert_eq!(accept_all(&mut session), ["clusters a"]);
        wait(&mut session);
        assert_eq!(accept_all(&mut session), ["listeners a"]);
    }
}
