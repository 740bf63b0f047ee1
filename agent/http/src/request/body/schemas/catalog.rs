//! Request body schemas for catalog records, transactions, sessions, namespaces, prepared queries and coordinates.

use super::agent::{LOCALITY, SERVICE_FIELDS};
use super::{ENTERPRISE_META, INDEXES, ONLY_DEFAULT_PARTITION, SCOPE, TOKEN_IN_HEADER};
use crate::request::body::schema::BodySchema;
use crate::request::body::schema::NestedSchema::Object;
use crate::request::body::schema::ValueType::{Duration, List, Text};

const IMPORTED_BY_PEERING: &str = "the records of a peer are only written by its peering";
const NOT_STORED: &str = "the catalog does not store it";
const RUN_BY_AGENTS: &str = "only agents run checks: register the service with an agent";

pub(crate) static REGISTER: BodySchema = BodySchema {
    values: &["NodeMeta", "SkipNodeUpdate", "Namespace"],
    nested: &[
        ("Service", Object(&SERVICE)),
        ("Check", Object(&CHECK)),
        ("Checks", Object(&CHECK)),
    ],
    unsupported: &[("Token", TOKEN_IN_HEADER)],
    includes: &[&NODE_FIELDS],
    ..BodySchema::EMPTY
};

pub(crate) static DEREGISTER: BodySchema = BodySchema {
    values: &["Node", "ServiceID", "CheckID", "Datacenter"],
    tolerated: &[("Address", Text)],
    unsupported: &[
        ("PeerName", IMPORTED_BY_PEERING),
        ("Token", TOKEN_IN_HEADER),
    ],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

static NODE_FIELDS: BodySchema = BodySchema {
    values: &["Node", "ID", "Address", "Datacenter", "TaggedAddresses"],
    nested: &[("Locality", Object(&LOCALITY))],
    includes: &[&RECORD_FIELDS],
    ..BodySchema::EMPTY
};

/// Fields shared by nodes, services and checks.
static RECORD_FIELDS: BodySchema = BodySchema {
    values: &["CreateIndex", "ModifyIndex"],
    tolerated: &[("Partition", Text)],
    unsupported: &[("PeerName", IMPORTED_BY_PEERING)],
    includes: &[&ENTERPRISE_META],
    ..BodySchema::EMPTY
};

static SERVICE: BodySchema = BodySchema {
    values: &["Service"],
    nested: &[("Connect", Object(&CONNECT))],
    tolerated: &[("ContentHash", Text), ("Datacenter", Text)],
    unsupported: &[("TagChecks", RUN_BY_AGENTS)],
    includes: &[&SERVICE_FIELDS, &RECORD_FIELDS],
    ..BodySchema::EMPTY
};

static CONNECT: BodySchema = BodySchema {
    values: &["Native"],
    unsupported: &[("SidecarService", "only an agent registers sidecars")],
    ..BodySchema::EMPTY
};

static CHECK: BodySchema = BodySchema {
    values: &[
        "Node",
        "CheckID",
        "Name",
        "Status",
        "Notes",
        "Output",
        "ServiceID",
        "ServiceName",
        "ServiceTags",
        "Type",
        "Interval",
        "Timeout",
        "ExposedPort",
        "Namespace",
    ],
    nested: &[("Definition", Object(&CHECK_DEFINITION))],
    includes: &[&RECORD_FIELDS, &HTTP_EXPECTATION],
    ..BodySchema::EMPTY
};

static HTTP_EXPECTATION: BodySchema = BodySchema {
    unsupported: &[
        ("ExpectStatus", RUN_BY_AGENTS),
        ("WarnStatus", RUN_BY_AGENTS),
        ("ExpectBody", RUN_BY_AGENTS),
        ("RejectBody", RUN_BY_AGENTS),
    ],
    ..BodySchema::EMPTY
};

static CHECK_DEFINITION: BodySchema = BodySchema {
    values: &[
        "HTTP",
        "Header",
        "Method",
        "Body",
        "DisableRedirects",
        "TLSServerName",
        "TLSSkipVerify",
        "TCP",
        "TCPUseTLS",
        "UDP",
        "GRPC",
        "GRPCUseTLS",
        "H2PING",
        "H2PingUseTLS",
        "OSService",
        "Interval",
        "Timeout",
        "DeregisterCriticalServiceAfter",
        "TTL",
    ],
    // Older clients send these `*Duration` fields in addition to the fields without the suffix. They are read only as a
    // fallback when the unsuffixed field is absent.
    tolerated: &[
        ("IntervalDuration", Duration),
        ("TimeoutDuration", Duration),
        ("DeregisterCriticalServiceAfterDuration", Duration),
        ("TTLDuration", Duration),
    ],
    unsupported: &[
        ("OutputMaxSize", NOT_STORED),
        ("ScriptArgs", NOT_STORED),
        ("DockerContainerID", NOT_STORED),
        ("Shell", NOT_STORED),
        ("AliasNode", NOT_STORED),
        ("AliasService", NOT_STORED),
        ("SessionName", NOT_STORED),
    ],
    includes: &[&HTTP_EXPECTATION],
    ..BodySchema::EMPTY
};

/// A single operation in a transaction.
pub(crate) static OPERATION: BodySchema = BodySchema {
    nested: &[
        ("KV", Object(&KEY_OPERATION)),
        ("Node", Object(&NODE_OPERATION)),
        ("Service", Object(&SERVICE_OPERATION)),
        ("Check", Object(&CHECK_OPERATION)),
        ("Session", Object(&SESSION_OPERATION)),
    ],
    alternatives: &[&["KV", "Node", "Service", "Check", "Session"]],
    ..BodySchema::EMPTY
};

static KEY_OPERATION: BodySchema = BodySchema {
    values: &[
        "Verb", "Key", "Value", "Flags", "Index", "Session", "TTL", "Purge",
    ],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

static NODE_OPERATION: BodySchema = BodySchema {
    values: &["Verb"],
    nested: &[("Node", Object(&NODE))],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

static NODE: BodySchema = BodySchema {
    values: &["Meta"],
    includes: &[&NODE_FIELDS],
    ..BodySchema::EMPTY
};

static SERVICE_OPERATION: BodySchema = BodySchema {
    values: &["Verb", "Node"],
    nested: &[("Service", Object(&SERVICE))],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

static CHECK_OPERATION: BodySchema = BodySchema {
    values: &["Verb"],
    nested: &[("Check", Object(&CHECK))],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

static SESSION_OPERATION: BodySchema = BodySchema {
    values: &["Verb"],
    nested: &[("Session", Object(&DELETED_SESSION))],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

/// A session to delete in a transaction. Clients send the whole record, but only the id is used.
static DELETED_SESSION: BodySchema = BodySchema {
    values: &["ID"],
    tolerated: &[
        ("Name", Text),
        ("Node", Text),
        ("LockDelay", Duration),
        ("Behavior", Text),
        ("TTL", Duration),
        ("Checks", List),
        ("NodeChecks", List),
        ("ServiceChecks", List),
    ],
    includes: &[&INDEXES, &SCOPE],
    ..BodySchema::EMPTY
};

pub(crate) static SESSION: BodySchema = BodySchema {
    values: &[
        "Name",
        "Node",
        "LockDelay",
        "Behavior",
        "TTL",
        "Checks",
        "NodeChecks",
    ],
    nested: &[("ServiceChecks", Object(&SESSION_CHECK))],
    tolerated: &[("ID", Text)],
    alternatives: &[&["Checks", "NodeChecks"]],
    includes: &[&INDEXES, &SCOPE],
    ..BodySchema::EMPTY
};

static SESSION_CHECK: BodySchema = BodySchema {
    values: &["ID", "Namespace"],
    ..BodySchema::EMPTY
};

pub(crate) static NAMESPACE: BodySchema = BodySchema {
    values: &["Name", "Description", "Meta", "Partition"],
    nested: &[("ACLs", Object(&NAMESPACE_ACLS))],
    tolerated: &[("DeletedAt", Text), ("Hosts", List)],
    includes: &[&INDEXES],
    ..BodySchema::EMPTY
};

static NAMESPACE_ACLS: BodySchema = BodySchema {
    values: &["PolicyDefaults", "RoleDefaults"],
    ..BodySchema::EMPTY
};

pub(crate) static QUERY: BodySchema = BodySchema {
    values: &["ID", "Name", "Session", "Token"],
    nested: &[
        ("Service", Object(&QUERY_SERVICE)),
        ("Template", Object(&QUERY_TEMPLATE)),
        ("DNS", Object(&QUERY_DNS)),
    ],
    includes: &[&INDEXES],
    ..BodySchema::EMPTY
};

static QUERY_SERVICE: BodySchema = BodySchema {
    values: &[
        "Service",
        "OnlyPassing",
        "IgnoreCheckIDs",
        "Near",
        "Tags",
        "NodeMeta",
        "ServiceMeta",
        "Connect",
        "Peer",
    ],
    nested: &[
        ("Failover", Object(&QUERY_FAILOVER)),
        ("Merge", Object(&QUERY_MERGE)),
    ],
    tolerated: &[("SamenessGroup", Text)],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

static QUERY_MERGE: BodySchema = BodySchema {
    values: &["Datacenters", "Peers"],
    ..BodySchema::EMPTY
};

static QUERY_FAILOVER: BodySchema = BodySchema {
    values: &["NearestN", "Datacenters"],
    nested: &[("Targets", Object(&QUERY_TARGET))],
    ..BodySchema::EMPTY
};

static QUERY_TARGET: BodySchema = BodySchema {
    values: &["Peer", "Datacenter"],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

static QUERY_TEMPLATE: BodySchema = BodySchema {
    values: &["Type", "Regexp", "RemoveEmptyTags"],
    ..BodySchema::EMPTY
};

static QUERY_DNS: BodySchema = BodySchema {
    values: &["TTL"],
    ..BodySchema::EMPTY
};

pub(crate) static COORDINATE_UPDATE: BodySchema = BodySchema {
    values: &["Node", "Segment", "Datacenter"],
    nested: &[("Coord", Object(&COORDINATE))],
    unsupported: &[("Partition", ONLY_DEFAULT_PARTITION)],
    ..BodySchema::EMPTY
};

static COORDINATE: BodySchema = BodySchema {
    values: &["Vec", "Error", "Adjustment", "Height"],
    ..BodySchema::EMPTY
};
