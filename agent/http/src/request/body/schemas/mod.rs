//! Schemas of all request bodies.
//!
//! A schema must list every field that the handler reads and every field that Consul's clients send.

pub(crate) mod acl;
pub(crate) mod agent;
pub(crate) mod catalog;
pub(crate) mod mesh;
pub(crate) mod operator;

use super::schema::BodySchema;
use super::schema::ValueType::{Number, Text};

const ONLY_DEFAULT_PARTITION: &str = "weft has only the partition default";
const TOKEN_IN_HEADER: &str = "send the token in the header X-Consul-Token";

/// Schema for objects in which the handler rejects unknown fields. Only duplicate fields are reported.
pub(crate) static STRICT: BodySchema = BodySchema {
    is_strict: true,
    ..BodySchema::EMPTY
};

/// Index fields that clients send back after reading a record.
static INDEXES: BodySchema = BodySchema {
    tolerated: &[("CreateIndex", Number), ("ModifyIndex", Number)],
    ..BodySchema::EMPTY
};

/// Namespace and partition fields, for handlers that themselves apply or reject values other than `default`.
static SCOPE: BodySchema = BodySchema {
    tolerated: &[("Namespace", Text), ("Partition", Text)],
    includes: &[&ENTERPRISE_META],
    ..BodySchema::EMPTY
};

/// The `EnterpriseMeta` field, Consul's internal representation of namespace and partition, which some clients send.
static ENTERPRISE_META: BodySchema = BodySchema {
    unsupported: &[("EnterpriseMeta", "set Namespace in the record itself")],
    ..BodySchema::EMPTY
};
