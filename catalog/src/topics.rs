//! Watch topics, which identify the data that a read depends on or that a write changes.
//!
//! A traced read collects each [`WatchTopic`] in a bounded [`TopicSet`]. A publish reports the changed topics in
//! [`TouchedTopics`]. [`crate::hub`] uses both to wake watchers.

use std::collections::BTreeSet;
use std::sync::Mutex;

use bytes::Bytes;

use crate::keys::FoldedName;

/// Maximum number of rows that one blocking query can watch individually. Beyond this limit, the query watches whole
/// tables instead.
pub const WATCHED_ROWS_MAX: usize = 8_192;

/// Maximum number of changed rows that one publish tracks individually. Beyond this limit, every watcher is woken.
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
    /// The mesh CA record.
    MeshCa,
    /// Tokens, policies, roles, auth methods and binding rules.
    Acl,
    /// Peering records. Changes to imported data are reported through the topics of the imported rows instead.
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

/// A part of the state that a read can depend on. All names are case-folded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WatchTopic {
    /// Every row of a table.
    Table(TableTopic),
    /// A node, its services and its checks, whether they exist or not.
    Node(FoldedName),
    /// The mapping from a node ID to a node, whether or not the ID exists.
    NodeId(FoldedName),
    /// The instances of a service, their nodes and their checks, whether they exist or not.
    Service(FoldedName),
    /// A service's mesh instances or gateway links, whether or not they exist. The fields are the scope (`connect` or a
    /// gateway kind) and the service name, which is `*` for wildcard links.
    Mesh(FoldedName, FoldedName),
    /// A single session, whether or not the session exists.
    Session(FoldedName),
    /// Every config entry of a kind.
    ConfigKind(FoldedName),
    /// A single config entry, identified by kind and name, whether or not the entry exists.
    ConfigEntry(FoldedName, FoldedName),
    /// A single KV key, whether or not the key exists.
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
    /// Adds a topic. Once the size limit has been exceeded, adds the tables that contain the topic instead.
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

    /// Iterates over the topics in sorted order.
    pub fn iter(&self) -> impl Iterator<Item = &WatchTopic> {
        self.topics.iter()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.topics.len()
    }

    /// Returns `true` if the set contains no topics.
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
    /// Returns a set that contains all topics, and therefore wakes every watcher.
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

    /// Returns `true` if every watcher must be woken, which happens after a restore or when too many rows have changed.
    #[must_use]
    pub const fn is_everything(&self) -> bool {
        self.all
    }

    /// Returns `true` if no change is visible to readers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.all && self.tables == 0 && self.rows.is_empty()
    }

    /// Returns the tables that changed.
    pub fn tables(&self) -> impl Iterator<Item = TableTopic> + '_ {
        TableTopic::ALL
            .into_iter()
            .filter(|table| self.tables & table.bit() != 0)
    }

    /// Returns the individual rows that changed, in sorted order. A changed key implies that all of its prefixes
    /// changed.
    pub fn rows(&self) -> impl Iterator<Item = &WatchTopic> {
        self.rows.iter()
    }

    /// Returns `true` if watchers of `topic` must be woken.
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

/// Optionally records the topics that reads depend on.
#[derive(Debug, Default)]
pub struct ReadTrace(Option<Mutex<TopicSet>>);

impl ReadTrace {
    /// Returns a disabled trace, which has no overhead. Use this for non-blocking reads.
    #[must_use]
    pub const fn off() -> Self {
        Self(None)
    }

    /// Returns an enabled trace, which records the topics of every read that uses it.
    #[must_use]
    pub fn on() -> Self {
        Self(Some(Mutex::default()))
    }

    /// Returns the recorded topics, or an empty set if tracing was disabled.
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
