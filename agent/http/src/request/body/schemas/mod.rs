//! The fields of all request bodies.
//!
//! A field that a handler reads has to be listed here, and so has every field that Consul's clients send.

pub(crate) mod acl;
pub(crate) mod agent;
pub(crate) mod catalog;
pub(crate) mod mesh;
pub(crate) mod operator;

use super::schema::BodySchema;
use super::schema::ValueType::{Number, Text};

const ONLY_DEFAULT_PARTITION: &str = "weft has only the partition default";
const TOKEN_IN_HEADER: &str = "send the token in the header X-Consul-Token";

/// An object in which the handler refuses unknown fields, so that only repeated ones are reported.
pub(crate) static STRICT: BodySchema = BodySchema {
    is_strict: true,
    ..BodySchema::EMPTY
};

/// The indexes of a record that a client has read.
static INDEXES: BodySchema = BodySchema {
    tolerated: &[("CreateIndex", Number), ("ModifyIndex", Number)],
    ..BodySchema::EMPTY
};

/// For handlers that apply or refuse a namespace and a partition other than `default`.
static SCOPE: BodySchema = BodySchema {
    tolerated: &[("Namespace", Text), ("Partition", Text)],
    includes: &[&ENTERPRISE_META],
    ..BodySchema::EMPTY
};

/// Some clients send namespace and partition in the form that Consul's servers use internally.
static ENTERPRISE_META: BodySchema = BodySchema {
    unsupported: &[("EnterpriseMeta", "set Namespace in the record itself")],
    ..BodySchema::EMPTY
};
