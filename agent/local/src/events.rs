//! User events received by this agent.
//!
//! This module encodes and filters events, and retains the last 256 events that matched this agent. Events are sent to
//! other members by the gossip pool, through [`weft_cluster::PoolMembership`].
//!
//! See the Consul HTTP API, "Event".

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use prost::Message as _;
use regex::Regex;
use tokio::sync::watch;
use uuid::Uuid;
use weft_proto::v1;

use super::local_state::LocalState;
use super::registration::LocalService;

/// Number of events that an agent retains, matching Consul. The oldest event is dropped first.
pub const EVENTS_KEPT: usize = 256;
/// Maximum size of a compiled filter in bytes.
const FILTER_BYTES_MAX: usize = 1 << 20;
/// Name of the event returned by [`restore_notice`].
const RESTORED: &str = "weft:restored";

/// A user event that matched this agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentUserEvent {
    pub id: Uuid,
    /// Lamport time of the gossip pool.
    pub time: u64,
    /// Name, payload and filters.
    pub content: v1::UserEvent,
}

impl AgentUserEvent {
    /// Returns the blocking query index for a list that ends with this event. As in Consul, the index is the XOR of the
    /// two halves of the event ID.
    #[must_use]
    pub fn index(&self) -> u64 {
        let (high, low) = self.id.as_u64_pair();
        // 0 would mean "no index" to clients.
        (high ^ low).max(1)
    }
}

/// An invalid filter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EventFilterError {
    /// A tag filter needs a service filter.
    #[error("Cannot provide tag filter without service filter")]
    TagAlone,
    /// The filter is not a valid RE2 regular expression, or compiles to more than 1 MiB.
    #[error("Invalid {which} filter: {why}")]
    Pattern {
        /// `node`, `service` or `tag`.
        which: &'static str,
        /// Explanation for the user.
        why: String,
    },
}

/// The compiled filters of an event, which select the agents that receive it.
#[derive(Debug)]
pub struct EventAudience {
    node: Option<Regex>,
    service: Option<Regex>,
    tag: Option<Regex>,
}

impl EventAudience {
    /// Compiles the filters of `event`.
    ///
    /// # Errors
    ///
    /// Returns [`EventFilterError`] if a filter is invalid.
    pub fn of(event: &v1::UserEvent) -> Result<Self, EventFilterError> {
        if !event.tag_filter.is_empty() && event.service_filter.is_empty() {
            return Err(EventFilterError::TagAlone);
        }
        Ok(Self {
            node: pattern("node", &event.node_filter)?,
            service: pattern("service", &event.service_filter)?,
            tag: pattern("tag", &event.tag_filter)?,
        })
    }

    /// Returns `true` if the filters match an agent with this node name and these services. The service filter matches
    /// a service's name or ID, and the tag filter must match a tag of that same service.
    pub fn includes<'a>(
        &self,
        node: &str,
        services: impl IntoIterator<Item = &'a v1::Service>,
    ) -> bool {
        if !self
            .node
            .as_ref()
            .is_none_or(|node_is| node_is.is_match(node))
        {
            return false;
        }
        let Some(service_is) = &self.service else {
            return true;
        };
        services.into_iter().any(|service| {
            (service_is.is_match(&service.name) || service_is.is_match(&service.id))
                && self
                    .tag
                    .as_ref()
                    .is_none_or(|tag_is| service.tags.iter().any(|tag| tag_is.is_match(tag)))
        })
    }
}

/// Compiles a filter with a size limit of [`FILTER_BYTES_MAX`]. Returns `None` if the filter is empty.
fn pattern(which: &'static str, text: &str) -> Result<Option<Regex>, EventFilterError> {
    if text.is_empty() {
        return Ok(None);
    }
    let compiled = weft_catalog::re2::builder(text)
        .size_limit(FILTER_BYTES_MAX)
        .build();
    compiled
        .map(Some)
        .map_err(|error| EventFilterError::Pattern {
            which,
            why: error.to_string(),
        })
}

/// The events that this agent has received. Clones share the same list.
#[derive(Clone)]
pub struct UserEvents {
    inner: Arc<UserEventsInner>,
}

struct UserEventsInner {
    local: LocalState,
    kept: Mutex<VecDeque<AgentUserEvent>>,
    changed: watch::Sender<u64>,
    received: Family<[(&'static str, &'static str); 1], Counter>,
}

impl UserEvents {
    /// Creates an empty list. `local` provides the node name and services that filters are compared with.
    #[must_use]
    pub fn new(local: LocalState) -> Self {
        Self {
            inner: Arc::new(UserEventsInner {
                local,
                kept: Mutex::default(),
                changed: watch::channel(0).0,
                received: Family::default(),
            }),
        }
    }

    /// Registers the metrics. Must be called only once.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_agent_user_events",
            "User events received, by outcome",
            self.inner.received.clone(),
        );
    }

    /// Handles an event from the gossip pool, retaining it if its filters match this agent.
    pub fn receive(&self, id: [u8; 16], time: u64, body: &[u8]) {
        let id = Uuid::from_bytes(id);
        let outcome = match v1::UserEvent::decode(body) {
            Ok(content) if content == restore_notice() => {
                tracing::info!(
                    "a snapshot was restored; comparing this agent's registrations with the catalog"
                );
                self.inner.local.compare_after_restore();
                "restore"
            }
            Ok(content) if !content.name.is_empty() => {
                self.take(AgentUserEvent { id, time, content })
            }
            _ => {
                tracing::debug!(event.id = %id, "cannot decode a user event");
                "malformed"
            }
        };
        self.inner
            .received
            .get_or_create(&[("outcome", outcome)])
            .inc();
    }

    fn take(&self, event: AgentUserEvent) -> &'static str {
        if !self.matches_this_agent(&event.content) {
            tracing::debug!(event.name = %event.content.name, event.id = %event.id, "ignored a user event for other agents");
            return "for_others";
        }
        tracing::info!(event.name = %event.content.name, event.id = %event.id, event.time = event.time, "user event");
        let mut kept = self.inner.kept.lock();
        if kept.len() == EVENTS_KEPT {
            kept.pop_front();
        }
        kept.push_back(event);
        drop(kept);
        self.inner.changed.send_modify(|count| *count += 1);
        "kept"
    }

    fn matches_this_agent(&self, event: &v1::UserEvent) -> bool {
        let Ok(audience) = EventAudience::of(event) else {
            return false;
        };
        let node = self.inner.local.node().name;
        let services: Vec<Arc<LocalService>> = if audience.service.is_some() {
            self.inner.local.services().into_values().collect()
        } else {
            Vec::new()
        };
        audience.includes(&node, services.iter().map(|local| &local.service))
    }

    /// Returns the retained events in the order they were received.
    #[must_use]
    pub fn list(&self) -> Vec<AgentUserEvent> {
        self.inner.kept.lock().iter().cloned().collect()
    }

    /// Returns a receiver that is notified whenever an event is added. To avoid missing an event, subscribe before
    /// reading the list.
    #[must_use]
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.inner.changed.subscribe()
    }
}

/// Returns the event that notifies all agents that the catalog was restored from a snapshot. Its filter matches no node
/// name, so older agents ignore it.
#[must_use]
pub fn restore_notice() -> v1::UserEvent {
    v1::UserEvent {
        name: RESTORED.to_owned(),
        node_filter: "^$".to_owned(),
        ..Default::default()
    }
}

/// Encodes an event for the gossip pool.
#[must_use]
pub fn encode(event: &v1::UserEvent) -> Bytes {
    event.encode_to_vec().into()
}

#[cfg(test)]
mod tests {
    use weft_proto::clock::SystemClock;

    use super::*;
    use crate::LocalConfig;

    fn service(id: &str, name: &str, tags: &[&str]) -> v1::Service {
        v1::Service {
            id: id.to_owned(),
            name: name.to_owned(),
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            ..Default::default()
        }
    }

    fn event(filters: [&str; 3]) -> v1::UserEvent {
        let [node, service, tag] = filters.map(str::to_owned);
        v1::UserEvent {
            name: "deploy".to_owned(),
            node_filter: node,
            service_filter: service,
            tag_filter: tag,
            ..Default::default()
        }
    }

    #[test]
    fn event_filters_match_node_service_and_tag() {
        let here = [
            service("web-1", "web", &["v1", "blue"]),
            service("db", "db", &["primary"]),
        ];
        for (filters, expected) in [
            (["", "", ""], true),
            (["^n[0-9]$", "", ""], true),
            (["^n2$", "", ""], false),
            (["", "^web$", ""], true),
            (["", "^web-1$", ""], true),
            (["", "cache", ""], false),
            (["", "web", "^v1$"], true),
            (["", "web", "primary"], false),
            (["", ".", "primary"], true),
            (["n2", "web", "v1"], false),
        ] {
            let audience = EventAudience::of(&event(filters)).unwrap();
            assert_eq!(audience.includes("n1", &here), expected, "{filters:?}");
        }
    }

    #[test]
    fn invalid_filter_is_identified_in_error() {
        let refusal = |filters| EventAudience::of(&event(filters)).unwrap_err().to_string();
        assert_eq!(
            refusal(["", "", "x"]),
            "Cannot provide tag filter without service filter"
        );
        assert!(refusal(["[x", "", ""]).starts_with("Invalid node filter: "));
        assert!(refusal(["", "(", ""]).starts_with("Invalid service filter: "));
        assert!(refusal(["", "x", "a{1000}{1000}"]).starts_with("Invalid tag filter: "));
    }

    #[test]
    fn last_256_events_are_retained_and_watchers_notified() {
        let node = v1::Node {
            name: "n1".to_owned(),
            ..Default::default()
        };
        let local = LocalState::open(LocalConfig::in_memory(node), Arc::new(SystemClock::new()));
        let events = UserEvents::new(local.unwrap());
        let mut changed = events.changed();
        let body = |filters| encode(&event(filters));
        for n in 0..=EVENTS_KEPT as u64 {
            let id = Uuid::from_u64_pair(n, 5).into_bytes();
            events.receive(id, n, &body(["", "", ""]));
        }
        assert!(changed.has_changed().unwrap());
        changed.mark_unchanged();
        events.receive([1; 16], 999, &body(["n2", "", ""]));
        events.receive([2; 16], 999, b"\xff");
        assert!(!changed.has_changed().unwrap(), "neither was for us");
        let kept = events.list();
        assert_eq!(kept.len(), EVENTS_KEPT);
        assert_eq!(kept.first().map(|event| event.time), Some(1));
        assert_eq!(kept.last().map(AgentUserEvent::index), Some(256 ^ 5));
        let nil = AgentUserEvent {
            id: Uuid::nil(),
            ..kept[0].clone()
        };
        assert_eq!(nil.index(), 1);
    }
}
