//! Pairs a server's view of the catalog with an agent's copy of that view, without a network stream between them.

use std::fmt::Debug;
use std::sync::Arc;

use prost::Message as _;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::prepared_query::{TemplateRegexCache, render, select};
use weft_catalog::view::{ViewFrame, ViewSlice, ViewTopic};
use weft_catalog::{CatalogState, IndexedResult, ReadTrace, StateReader, TopicSet, TouchedTopics};
use weft_proto::ids::CatalogIndex;

/// The result of a read: its index (if relevant), its rows as a string, and whether it is empty.
#[derive(Debug)]
pub struct ShownRead {
    pub index: Option<u64>,
    pub rows: String,
    pub empty: bool,
}

fn shown<T: Debug>(answer: &IndexedResult<T>) -> ShownRead {
    let rows = format!("{:?}", answer.rows);
    ShownRead {
        index: Some(answer.index.get()),
        empty: ["[]", "{}", "None"].contains(&&*rows),
        rows,
    }
}

fn shown_entries<'a>(
    index: CatalogIndex,
    entries: impl IntoIterator<Item = &'a Arc<ParsedConfigEntry>>,
) -> ShownRead {
    let rows = entries.into_iter().map(|entry| match entry.kind {
        // Compare only name and indexes, because views contain ACME certificates without their private keys.
        Kind::AcmeCertificate => {
            let issued = entry.row().acme.map(|state| state.modify_index);
            format!("{} {} {issued:?}", entry.name, entry.modify_index)
        }
        _ => format!("{entry:?}"),
    });
    let rows: Vec<String> = rows.collect();
    shown(&IndexedResult { index, rows })
}

/// Performs every read that the view of `topic` supports and returns the results.
pub fn answers(topic: &ViewTopic, state: &CatalogState, trace: &ReadTrace) -> Vec<ShownRead> {
    let read = state.read(trace);
    let plain = |rows: String| ShownRead {
        index: None,
        empty: rows.is_empty(),
        rows,
    };
    match topic {
        ViewTopic::Service(name) => vec![
            shown(&read.health_service(name)),
            shown(&read.service_instances(name)),
            shown(&read.checks_of_service(name)),
        ],
        ViewTopic::Connect(name) => {
            vec![
                shown(&read.connect_instances(name)),
                shown(&read.health_service(name)),
            ]
        }
        ViewTopic::Ingress(name) => {
            vec![
                shown(&read.ingress_instances(name)),
                shown(&read.health_service(name)),
            ]
        }
        ViewTopic::Node(name) => vec![
            shown(&read.node(name)),
            shown(&read.node_services(name)),
            shown(&read.checks_of_node(name)),
        ],
        ViewTopic::Services => vec![
            shown(&read.services()),
            shown(&read.services_on(|node| node.address == "10.0.0.1")),
            shown(&read.all_instances()),
        ],
        ViewTopic::Nodes => vec![shown(&read.nodes())],
        ViewTopic::Address(ip) => vec![plain(format!(
            "{:?} {:?}",
            read.nodes_by_address(*ip).rows,
            read.services_by_address(*ip).rows
        ))],
        ViewTopic::Query(name) => vec![plain(selected(&read, name))],
        ViewTopic::ConfigEntry(kind, name) => {
            let entry = read.config_entry(Kind::parse(kind).expect("a kind"), name);
            vec![shown_entries(entry.index, entry.rows)]
        }
        ViewTopic::ConfigKind(kind) => {
            let entries = read.config_entries(Kind::parse(kind).expect("a kind"));
            vec![shown_entries(entries.index, entries.rows)]
        }
        ViewTopic::Coordinates => vec![shown(&read.coordinates())],
        ViewTopic::Destinations => vec![
            shown(&read.destinations()),
            shown(&read.destination_of_host("api.example.com")),
        ],
        // Skip the CA, because views omit its private keys. It is tested in `tests/mesh_ca.rs`.
        ViewTopic::MeshCa => vec![],
        // For a peer topic, `state` already contains only the data imported from that peer.
        ViewTopic::Peer(_, inner) => answers(inner, state, trace),
        ViewTopic::Peerings => {
            let peerings = read.peerings();
            let public = peerings.rows.iter().map(|row| (&row.name, &row.gateways));
            vec![shown(&IndexedResult {
                index: peerings.index,
                rows: public.collect::<Vec<_>>(),
            })]
        }
    }
}

fn selected(read: &StateReader<'_>, name: &str) -> String {
    let query = read.find_prepared_query(name);
    let token_hash = query.and_then(|query| read.query_token_hash(query));
    let Some(mut query) =
        query.and_then(|query| render(query, name, &TemplateRegexCache::default()).ok())
    else {
        return "no such query".to_owned();
    };
    // Compare the token by hash, because views do not contain its secret.
    query.token.clear();
    format!("{query:?} {token_hash:?} {:?}", select(read, &query))
}

/// A view on an agent, and the server-side state of that subscription.
#[derive(Debug)]
pub struct ViewPair {
    pub topic: ViewTopic,
    pub slice: ViewSlice,
    watched: TopicSet,
    /// The agent's copy of the view.
    pub view: CatalogState,
    /// Changes that have not been delivered to the agent yet.
    pub queued: Vec<ViewFrame>,
}

impl ViewPair {
    /// Creates the pair for an agent that has just subscribed to `topic`.
    pub fn new(topic: ViewTopic, state: &CatalogState, expressions: &TemplateRegexCache) -> Self {
        let (slice, watched) =
            ViewSlice::of(state, &topic, None, expressions).expect("a small view");
        let mut pair = Self {
            topic,
            slice,
            watched,
            view: CatalogState::default(),
            queued: Vec::new(),
        };
        pair.reset();
        pair
    }

    /// Replaces the agent's copy with a full view, transferred in parts.
    pub fn reset(&mut self) {
        self.queued.clear();
        let mut taken = CatalogState::default();
        for part in self.slice.encode_parts() {
            taken = taken
                .with_view_frame(ViewFrame::decode(part).expect("a frame"))
                .expect("a part of the server's view")
                .0;
        }
        self.view = taken;
    }

    /// Updates the server's slice if a watched topic was touched.
    pub fn look(
        &mut self,
        state: &CatalogState,
        touched: &TouchedTopics,
        expressions: &TemplateRegexCache,
    ) {
        if !self.watched.iter().any(|topic| touched.touches(topic)) {
            return;
        }
        let (slice, watched) = ViewSlice::of(state, &self.topic, Some(&self.slice), expressions)
            .expect("a small view");
        let (fresh, _) =
            ViewSlice::of(state, &self.topic, None, expressions).expect("a small view");
        assert_eq!(
            slice.fingerprint(),
            fresh.fingerprint(),
            "{:?} depends on its history",
            self.topic
        );
        if let Some(change) = slice.change_from(&self.slice) {
            self.queued
                .push(ViewFrame::decode(change.frame).expect("a frame"));
        }
        self.slice = slice;
        self.watched = watched;
    }

    /// Applies the queued changes to the agent's copy.
    pub fn drain(&mut self) {
        for frame in std::mem::take(&mut self.queued) {
            self.view = self
                .view
                .with_view_frame(frame)
                .expect("a change of the server's view")
                .0;
        }
    }

    /// Checks that the topic's reads return the same results from the agent's copy as from `state`.
    pub fn check(&self, state: &CatalogState, at: &str) {
        assert_eq!(
            self.view.view_fingerprint(),
            self.slice.fingerprint(),
            "{at}: {:?}",
            self.topic
        );
        let off = ReadTrace::off();
        let state = Arc::new(state.clone()).for_topic(&self.topic);
        let here = answers(&self.topic, &self.view, &off);
        let there = answers(&self.topic, &state, &off);
        let missing = Some(state.read(&off).service_index("never was").get());
        for (here, there) in here.iter().zip(&there) {
            assert_eq!(here.rows, there.rows, "{at}: {:?}", self.topic);
            if here.index != there.index {
                // The copy's index may lag for missing rows, because reaping tombstones raises that index without
                // waking any watcher.
                assert!(
                    here.index <= there.index && (here.empty || there.index == missing),
                    "{at}: {:?} answers {:?} under {:?}, the servers {:?}",
                    self.topic,
                    here.rows,
                    here.index,
                    there.index
                );
            }
        }
    }
}
