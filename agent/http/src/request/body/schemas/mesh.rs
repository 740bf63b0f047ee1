//! Request body schemas for config entries, intentions, the mesh CA and peerings.

use weft_catalog::config_entry::form::FieldSchema;
use weft_catalog::config_entry::{self, Kind};
use weft_proto::json::decode::same_name;

use super::{INDEXES, ONLY_DEFAULT_PARTITION, SCOPE, TOKEN_IN_HEADER};
use crate::request::body::schema::NestedSchema::{Chosen, Object, Strict, Unchecked};
use crate::request::body::schema::ValueType::{self, Boolean, Duration, Number, Quantity, Text};
use crate::request::body::schema::{BodyMembers, BodySchema};

const DATACENTER_IN_QUERY: &str = "use the query parameter dc";

pub(crate) static ENTRY: BodySchema = BodySchema {
    includes: &[&ENTRY_FIELDS],
    declared: fields_of_entry,
    is_strict: true,
    ..BodySchema::EMPTY
};

/// A config entry to delete. Only the kind, name and namespace are read, so misspelled fields are not rejected.
static DELETED_ENTRY: BodySchema = BodySchema {
    unsupported: &[("Partition", ONLY_DEFAULT_PARTITION)],
    includes: &[&ENTRY_FIELDS],
    declared: fields_of_entry,
    ..BodySchema::EMPTY
};

static ENTRY_FIELDS: BodySchema = BodySchema {
    values: &["Kind", "Name", "Namespace"],
    tolerated: &[("Hash", Number)],
    includes: &[&INDEXES],
    ..BodySchema::EMPTY
};

/// A single operation in a config entry transaction.
pub(crate) static ENTRY_OPERATION: BodySchema = BodySchema {
    values: &["Verb", "Index"],
    nested: &[("Entry", Chosen(entry_of_operation))],
    ..BodySchema::EMPTY
};

/// The `Config` object of a proxy, an upstream or `proxy-defaults`. It is stored verbatim, and proxies ignore settings
/// of the wrong type. Unknown settings are reported separately by the catalog's effects table.
pub(crate) static PROXY_SETTINGS: BodySchema = BodySchema {
    nested: &[
        ("limits", Unchecked(&UPSTREAM_LIMITS)),
        ("passive_health_check", Unchecked(&PASSIVE_HEALTH_CHECK)),
    ],
    tolerated: &[
        ("protocol", Text),
        ("bind_address", Text),
        ("load_balancer", Text),
        ("bind_port", Quantity),
        ("max_inbound_connections", Quantity),
        ("max_request_headers_kb", Quantity),
        ("http2_max_streams", Quantity),
        ("connect_timeout_ms", Quantity),
        ("idle_timeout_ms", Quantity),
        ("handshake_timeout_ms", Quantity),
        ("outage_timeout_ms", Quantity),
        ("local_connect_timeout_ms", Quantity),
        ("local_request_timeout_ms", Quantity),
        ("local_idle_timeout_ms", Quantity),
        ("local_keep_alive_timeout_ms", Quantity),
        ("builtin_proxy", Boolean),
    ],
    is_strict: true,
    ..BodySchema::EMPTY
};

static UPSTREAM_LIMITS: BodySchema = BodySchema {
    tolerated: &[
        ("max_connections", Quantity),
        ("max_pending_requests", Quantity),
        ("max_concurrent_requests", Quantity),
    ],
    is_strict: true,
    ..BodySchema::EMPTY
};

static PASSIVE_HEALTH_CHECK: BodySchema = BodySchema {
    tolerated: &[
        ("interval", Duration),
        ("base_ejection_time", Duration),
        ("max_failures", Quantity),
        ("max_ejection_percent", Quantity),
        ("consecutive_5xx", Quantity),
        ("enforcing_consecutive_5xx", Quantity),
        ("consecutive_gateway_failure", Quantity),
        ("enforcing_consecutive_gateway_failure", Quantity),
    ],
    is_strict: true,
    ..BodySchema::EMPTY
};

pub(crate) static CHAIN_OVERRIDES: BodySchema = BodySchema {
    values: &["OverrideProtocol", "OverrideConnectTimeout"],
    nested: &[("OverrideMeshGateway", Object(&MESH_GATEWAY))],
    ..BodySchema::EMPTY
};

static MESH_GATEWAY: BodySchema = BodySchema {
    values: &["Mode"],
    ..BodySchema::EMPTY
};

/// A legacy intention, which is identified by its id.
pub(crate) static LEGACY_INTENTION: BodySchema = BodySchema {
    values: &["Meta"],
    includes: &[&INTENTION_FIELDS],
    ..BodySchema::EMPTY
};

/// An intention that is identified by its source and destination.
pub(crate) static EXACT_INTENTION: BodySchema = BodySchema {
    unsupported: &[("Meta", "set Meta in the service-intentions entry")],
    includes: &[&INTENTION_FIELDS],
    ..BodySchema::EMPTY
};

static INTENTION_FIELDS: BodySchema = BodySchema {
    values: &[
        "SourceName",
        "SourceNS",
        "SourcePeer",
        "SourceType",
        "DestinationName",
        "DestinationNS",
        "Action",
        "Description",
    ],
    nested: &[("Permissions", Strict(fields_of_permission))],
    tolerated: &[
        ("ID", Text),
        ("Precedence", Number),
        ("CreatedAt", Text),
        ("UpdatedAt", Text),
        ("Hash", Text),
        ("DefaultAddr", Text),
        ("DefaultPort", Number),
        ("SourcePartition", Text),
        ("DestinationPartition", Text),
        ("SourceSamenessGroup", Text),
        ("JWT", ValueType::Object),
    ],
    includes: &[&INDEXES, &SCOPE],
    ..BodySchema::EMPTY
};

pub(crate) static AUTHORIZATION: BodySchema = BodySchema {
    values: &["Target", "ClientCertURI"],
    tolerated: &[("ClientCertSerial", Text)],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

pub(crate) static PROXY_CLAIM: BodySchema = BodySchema {
    values: &["Holder", "TTL", "Renew"],
    ..BodySchema::EMPTY
};

pub(crate) static CA_CONFIGURATION: BodySchema = BodySchema {
    values: &["Provider", "ForceWithoutCrossSigning"],
    nested: &[("Config", Object(&CA_SETTINGS))],
    tolerated: &[("State", ValueType::Object)],
    includes: &[&INDEXES],
    ..BodySchema::EMPTY
};

pub(crate) static CA_IMPORT: BodySchema = BodySchema {
    values: &["IntermediateCerts", "OlderRoots"],
    nested: &[("Config", Object(&CA_SETTINGS))],
    ..BodySchema::EMPTY
};

static CA_SETTINGS: BodySchema = BodySchema {
    tolerated: &[
        ("ClusterID", Text),
        ("RootCert", Text),
        ("PrivateKey", Text),
        ("RotationPeriod", Duration),
    ],
    is_strict: true,
    ..BodySchema::EMPTY
};

pub(crate) static PEERING_TOKEN: BodySchema = BodySchema {
    values: &["ServerExternalAddresses"],
    includes: &[&PEERING_FIELDS],
    ..BodySchema::EMPTY
};

pub(crate) static PEERING_ESTABLISHMENT: BodySchema = BodySchema {
    values: &["PeeringToken"],
    includes: &[&PEERING_FIELDS],
    ..BodySchema::EMPTY
};

static PEERING_FIELDS: BodySchema = BodySchema {
    values: &["PeerName", "Meta", "Partition"],
    unsupported: &[
        ("Datacenter", DATACENTER_IN_QUERY),
        ("Token", TOKEN_IN_HEADER),
    ],
    ..BodySchema::EMPTY
};

fn fields_of_entry(entry: &BodyMembers) -> &'static [FieldSchema] {
    let kind = text(entry, "Kind").and_then(|kind| Kind::parse(kind).ok());
    kind.map_or(&[], config_entry::fields)
}

fn entry_of_operation(operation: &BodyMembers) -> &'static BodySchema {
    if text(operation, "Verb") == Some("delete") {
        &DELETED_ENTRY
    } else {
        &ENTRY
    }
}

fn fields_of_permission() -> &'static [FieldSchema] {
    let entry = config_entry::fields(Kind::ServiceIntentions);
    ["Sources", "Permissions"]
        .iter()
        .fold(entry, |fields, key| {
            let field = fields.iter().find(|field| field.key == *key);
            field.map_or(&[], |field| field.members)
        })
}

fn text<'v>(members: &'v BodyMembers, name: &str) -> Option<&'v str> {
    let mut matching = members.iter().filter(|(key, _)| same_name(key, name));
    matching.find_map(|(_, value)| value.as_str())
}
