//! Request body schemas for services and checks that are registered with an agent.

use weft_catalog::mesh::registration;

use super::{ENTERPRISE_META, ONLY_DEFAULT_PARTITION};
use crate::request::body::schema::BodySchema;
use crate::request::body::schema::NestedSchema::{Map, Object};

pub(crate) static SERVICE: BodySchema = BodySchema {
    values: &["Name", "Token"],
    nested: &[
        ("Check", Object(&SERVICE_CHECK)),
        ("Checks", Object(&SERVICE_CHECK)),
        ("TagChecks", Object(&TAG_CHECK)),
        ("Connect", Object(&CONNECT)),
    ],
    unsupported: &[("Partition", ONLY_DEFAULT_PARTITION)],
    includes: &[&SERVICE_FIELDS],
    ..BodySchema::EMPTY
};

pub(crate) static SERVICE_UPDATE: BodySchema = BodySchema {
    values: &["AddTags", "RemoveTags", "SetMeta", "RemoveMeta"],
    nested: &[("Weights", Object(&WEIGHTS))],
    is_strict: true,
    ..BodySchema::EMPTY
};

static CONNECT: BodySchema = BodySchema {
    values: &["Native"],
    nested: &[("SidecarService", Object(&SERVICE))],
    ..BodySchema::EMPTY
};

/// Fields shared by agent and catalog service registrations.
pub(super) static SERVICE_FIELDS: BodySchema = BodySchema {
    values: &[
        "ID",
        "Tags",
        "Address",
        "Port",
        "Meta",
        "Kind",
        "EnableTagOverride",
        "SocketPath",
        "Namespace",
    ],
    nested: &[
        ("TaggedAddresses", Map(&TAGGED_ADDRESS)),
        ("Weights", Object(&WEIGHTS)),
        ("Ports", Object(&NAMED_PORT)),
        ("Locality", Object(&LOCALITY)),
        ("Proxy", Object(&PROXY)),
    ],
    includes: &[&ENTERPRISE_META],
    ..BodySchema::EMPTY
};

static TAGGED_ADDRESS: BodySchema = BodySchema {
    values: &["Address", "Port"],
    ..BodySchema::EMPTY
};

static WEIGHTS: BodySchema = BodySchema {
    values: &["Passing", "Warning"],
    ..BodySchema::EMPTY
};

static NAMED_PORT: BodySchema = BodySchema {
    values: &["Name", "Port", "Default"],
    ..BodySchema::EMPTY
};

pub(super) static LOCALITY: BodySchema = BodySchema {
    values: &["Region", "Zone"],
    ..BodySchema::EMPTY
};

static PROXY: BodySchema = BodySchema {
    declared: |_| registration::FIELDS,
    ..BodySchema::EMPTY
};

/// A standalone check registration.
pub(crate) static CHECK: BodySchema = BodySchema {
    values: &["ServiceID", "Namespace"],
    includes: &[&CHECK_FIELDS],
    ..BodySchema::EMPTY
};

/// A check embedded in a service registration.
static SERVICE_CHECK: BodySchema = BodySchema {
    unsupported: &[
        ("ServiceID", "the check belongs to the enclosing service"),
        ("Namespace", "the check is in the namespace of its service"),
    ],
    includes: &[&CHECK_FIELDS],
    ..BodySchema::EMPTY
};

/// A tag check. The parser rejects the fields that apply only to health checks.
static TAG_CHECK: BodySchema = BodySchema {
    values: &["Tag"],
    includes: &[&CHECK],
    ..BodySchema::EMPTY
};

static CHECK_FIELDS: BodySchema = BodySchema {
    values: &[
        "ID",
        "CheckID",
        "Name",
        "Notes",
        "Status",
        "Token",
        "TTL",
        "Interval",
        "Timeout",
        "HTTP",
        "Method",
        "Header",
        "Body",
        "DisableRedirects",
        "ExpectStatus",
        "WarnStatus",
        "ExpectBody",
        "RejectBody",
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
        "Args",
        "ScriptArgs",
        "Script",
        "DockerContainerID",
        "Shell",
        "AliasNode",
        "AliasService",
        "SuccessBeforePassing",
        "FailuresBeforeWarning",
        "FailuresBeforeCritical",
        "OutputMaxSize",
        "DeregisterCriticalServiceAfter",
    ],
    unsupported: &[
        ("Partition", ONLY_DEFAULT_PARTITION),
        ("Definition", "set its fields in the check itself"),
    ],
    alternatives: &[&["CheckID", "ID"], &["Args", "ScriptArgs"]],
    includes: &[&ENTERPRISE_META],
    ..BodySchema::EMPTY
};

pub(crate) static CHECK_UPDATE: BodySchema = BodySchema {
    values: &["Status", "Output"],
    ..BodySchema::EMPTY
};
