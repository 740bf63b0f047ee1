//! Topics: what a read depends on, and what a change invalidates.
//!
//! Owns: [`WatchTopic`], the bounded set [`TopicSet`] of a traced read, and the set [`TouchedTopics`] of a publish.
//! Never: wakes watchers; [`crate::hub`] does.

use std::collections::BTreeSet;
use std::sync::Mutex;

use bytes::Bytes;

use crate::keys::FoldedName;

/// Maximum number of rows that one blocking query can watch individually; above it, whole tables are watched.
pub const WATCHED_ROWS_MAX: usize = 8_192;

/// Maximum number of individual rows in one publish; above it, every watcher is woken.
pub const TOUCHED_ROWS_MAX: usize = 65_536;

/// A table that can be watched as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TableTopic {
    Nodes,
    /// Service instances.
    Services,
    Checks,
    Kv,
    Sessions,
    /// Autopilot's settings, the servers' public keys, join tokens, and revoked or replaced machines.
    Operator,
    ConfigEntries,
    /// Network coordinates of nodes.
    Coordinates,
    PreparedQueries,
    /// The row of the mesh's CA.
    MeshCa,
    /// Tokens, policies, roles, auth methods and binding rules.
    Acl,
    /// Records of peered clusters. What is imported from them is in the topics of its rows.
    Peerings,
}

impl TableTopic {
    pub(crate) const ALL: [Self; 12] = [
        Self::Nodes,
        Self::Services,
        Self::Checks,
        Self::Kv,
        Self::Sessions,
        Self::Operator,
        Self::ConfigEntries,
        Self::Coordinates,
        Self::PreparedQueries,
        Self::MeshCa,
        Self::Acl,
        Self::Peerings,
    ];

    const fn bit(self) -> u16 {
        1 << self as u8
    }
}

/// A part of the state that a read can depend on. Names are folded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WatchTopic {
    /// Every row of a table.
    Table(TableTopic),
    /// A node, its services and its checks, whether they exist or not.
    Node(FoldedName),
    /// Whether a node id exists, and to which node it belongs.
    NodeId(FoldedName),
    /// The instances of a service, their nodes and their checks, whether they exist or not.
    Service(FoldedName),
    /// How a service is reached through the mesh: scope (`connect` or a kind of gateway) and service, whether it exists
    /// or not. `*` stands for links to all services.
    Mesh(FoldedName, FoldedName),
    /// One session, whether it exists or not.
    Session(FoldedName),
    /// Every config entry of a kind.
    ConfigKind(FoldedName),
    /// One config entry by kind and name, whether it exists or not.
    ConfigEntry(FoldedName, FoldedName),
    /// One key, whether it exists or not.
    Key(Bytes),
    /// Every key with this prefix.
    Prefix(Bytes),
}

impl WatchTopic {
    const fn table(&self) -> [Option<TableTopic>; 4] {
        match self {
            Self::Table(table) => [Some(*table), None, None, None],
            Self::Node(_) | Self::Service(_) => [
                Some(TableTopic::Nodes),
                Some(TableTopic::Services),
                Some(TableTopic::Checks),
                None,
            ],
            Self::Mesh(..) => [
                Some(TableTopic::Nodes),
                Some(TableTopic::Services),
                Some(TableTopic::Checks),
                Some(TableTopic::ConfigEntries),
            ],
            Self::NodeId(_) => [Some(TableTopic::Nodes), None, None, None],
            Self::Session(_) => [Some(TableTopic::Sessions), None, None, None],
            Self::ConfigKind(_) | Self::ConfigEntry(..) => {
                [Some(TableTopic::ConfigEntries), None, None, None]
            }
            Self::Key(_) | Self::Prefix(_) => [Some(TableTopic::Kv), None, None, None],
        }
    }
}

/// The topics that a read depends on. Above [`WATCHED_ROWS_MAX`] topics, individual rows are replaced by their tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicSet {
    topics: BTreeSet<WatchTopic>,
    collapsed: bool,
}

impl TopicSet {
    /// Adds a topic; above the limit, its tables instead.
    pub fn add(&mut self, topic: WatchTopic) {
        if self.collapsed {
            self.topics
                .extend(topic.table().into_iter().flatten().map(WatchTopic::Table));
            return;
        }
        self.topics.insert(topic);
        if self.topics.len() > WATCHED_ROWS_MAX {
            self.collapsed = true;
            for topic in std::mem::take(&mut self.topics) {
                self.add(topic);
            }
        }
    }

    /// Adds every topic of another set.
    pub fn merge(&mut self, other: &Self) {
        for topic in &other.topics {
            self.add(topic.clone());
        }
    }

    /// The topics in order.
    pub fn iter(&self) -> impl Iterator<Item = &WatchTopic> {
        self.topics.iter()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.topics.len()
    }

    /// Whether the read depended on nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }
}

/// The topics that were changed since the last publish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TouchedTopics {
    tables: u16,
    rows: BTreeSet<WatchTopic>,
    all: bool,
}

impl TouchedTopics {
    /// Represents a change of everything, which wakes every watcher.
    #[must_use]
    pub fn all_topics() -> Self {
        Self {
            all: true,
            ..Self::default()
        }
    }

    pub(crate) fn table(&mut self, table: TableTopic) {
        self.tables |= table.bit();
    }

    pub(crate) fn row(&mut self, topic: WatchTopic) {
        if self.all {
            return;
        }
        self.rows.insert(topic);
        if self.rows.len() > TOUCHED_ROWS_MAX {
            self.touch_everything();
        }
    }

    pub(crate) fn touch_everything(&mut self) {
        self.all = true;
        self.rows.clear();
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.tables |= other.tables;
        if other.all {
            self.touch_everything();
        }
        for topic in other.rows {
            self.row(topic);
        }
    }

    /// Whether every watcher must be woken: after a restore, or if too many rows changed.
    #[must_use]
    pub const fn is_everything(&self) -> bool {
        self.all
    }

    /// Whether nothing visible changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.all && self.tables == 0 && self.rows.is_empty()
    }

    /// The tables that changed.
    pub fn tables(&self) -> impl Iterator<Item = TableTopic> + '_ {
        TableTopic::ALL
            .into_iter()
            .filter(|table| self.tables & table.bit() != 0)
    }

    /// The individual rows that changed, in order. A key also represents all prefixes that contain it.
    pub fn rows(&self) -> impl Iterator<Item = &WatchTopic> {
        self.rows.iter()
    }

    /// Whether a watcher of `topic` must be woken.
    #[must_use]
    pub fn touches(&self, topic: &WatchTopic) -> bool {
        self.all
            || match topic {
                WatchTopic::Table(table) => self.tables & table.bit() != 0,
                WatchTopic::Prefix(prefix) => self
                    .rows
                    .range(WatchTopic::Key(prefix.clone())..)
                    .next()
                    .is_some_and(
                        |row| matches!(row, WatchTopic::Key(key) if key.starts_with(prefix)),
                    ),
                row => self.rows.contains(row),
            }
    }
}

/// Records what reads depend on, if enabled.
#[derive(Debug, Default)]
pub struct ReadTrace(Option<Mutex<TopicSet>>);

impl ReadTrace {
    /// Disabled, for reads that nothing waits for; costs nothing.
    #[must_use]
    pub const fn off() -> Self {
        Self(None)
    }

    /// Records the topics of every read that uses this trace.
    #[must_use]
    pub fn on() -> Self {
        Self(Some(Mutex::default()))
    }

    /// The recorded topics; empty if tracing was disabled.
    #[must_use]
    pub fn into_topics(self) -> TopicSet {
        self.0.map_or_else(TopicSet::default, |topics| {
            topics
                .into_inner()
                .unwrap_or_else(std::sync::PoisonError::into_inner)
        })
    }

    pub(crate) fn note(&self, topic: impl FnOnce() -> WatchTopic) {
        if let Some(topics) = &self.0 {
            topics
                .lock()
                .unwrap_or_else(std::sync::PoisonError::into_inner)
                .add(topic());
        }
    }

    pub(crate) fn note_table(&self, table: TableTopic) {
        self.note(|| WatchTopic::Table(table));
    }
}
