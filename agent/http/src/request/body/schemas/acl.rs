//! Request body schemas for ACL records and logins.

use super::{INDEXES, SCOPE, STRICT};
use crate::request::body::schema::BodySchema;
use crate::request::body::schema::NestedSchema::Object;
use crate::request::body::schema::ValueType::{Boolean, Number, Text};

pub(crate) static TOKEN: BodySchema = BodySchema {
    values: &[
        "AccessorID",
        "SecretID",
        "Description",
        "Local",
        "AuthMethod",
        "ExpirationTTL",
        "ExpirationTime",
    ],
    nested: &[("Roles", Object(&LINK))],
    tolerated: &[
        ("CreateTime", Text),
        ("AuthMethodNamespace", Text),
        ("Legacy", Boolean),
        ("Rules", Text),
        ("Type", Text),
    ],
    unsupported: &[("Name", "a token has no name; set Description")],
    includes: &[&GRANTS, &RECORD_FIELDS],
    ..BodySchema::EMPTY
};

pub(crate) static ROLE: BodySchema = BodySchema {
    values: &["ID", "Name", "Description"],
    includes: &[&GRANTS, &RECORD_FIELDS],
    ..BodySchema::EMPTY
};

pub(crate) static POLICY: BodySchema = BodySchema {
    values: &["ID", "Name", "Description", "Rules", "Datacenters"],
    tolerated: &[("Syntax", Number)],
    includes: &[&RECORD_FIELDS],
    ..BodySchema::EMPTY
};

pub(crate) static AUTH_METHOD: BodySchema = BodySchema {
    values: &[
        "Name",
        "Type",
        "DisplayName",
        "Description",
        "MaxTokenTTL",
        "TokenLocality",
        "TokenNameFormat",
    ],
    nested: &[
        ("Config", Object(&STRICT)),
        ("NamespaceRules", Object(&NAMESPACE_RULE)),
    ],
    includes: &[&RECORD_FIELDS],
    ..BodySchema::EMPTY
};

static NAMESPACE_RULE: BodySchema = BodySchema {
    tolerated: &[("Selector", Text), ("BindNamespace", Text)],
    ..BodySchema::EMPTY
};

pub(crate) static BINDING_RULE: BodySchema = BodySchema {
    values: &[
        "ID",
        "Description",
        "AuthMethod",
        "Selector",
        "BindType",
        "BindName",
    ],
    nested: &[("BindVars", Object(&TEMPLATE_VARIABLES))],
    includes: &[&RECORD_FIELDS],
    ..BodySchema::EMPTY
};

static RECORD_FIELDS: BodySchema = BodySchema {
    tolerated: &[("Hash", Text)],
    includes: &[&INDEXES, &SCOPE],
    ..BodySchema::EMPTY
};

/// Grant fields shared by tokens and roles.
static GRANTS: BodySchema = BodySchema {
    nested: &[
        ("Policies", Object(&LINK)),
        ("ServiceIdentities", Object(&SERVICE_IDENTITY)),
        ("NodeIdentities", Object(&NODE_IDENTITY)),
        ("TemplatedPolicies", Object(&TEMPLATED_POLICY)),
    ],
    ..BodySchema::EMPTY
};

static LINK: BodySchema = BodySchema {
    values: &["ID", "Name"],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

static SERVICE_IDENTITY: BodySchema = BodySchema {
    values: &["ServiceName", "Datacenters"],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

static NODE_IDENTITY: BodySchema = BodySchema {
    values: &["NodeName", "Datacenter"],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

static TEMPLATED_POLICY: BodySchema = BodySchema {
    values: &["TemplateName", "Datacenters"],
    nested: &[("TemplateVariables", Object(&TEMPLATE_VARIABLES))],
    tolerated: &[("TemplateID", Text)],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

pub(crate) static TEMPLATE_VARIABLES: BodySchema = BodySchema {
    values: &["Name"],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

pub(crate) static LOGIN: BodySchema = BodySchema {
    values: &["AuthMethod", "BearerToken", "Meta"],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

pub(crate) static OIDC_AUTH_URL: BodySchema = BodySchema {
    values: &["AuthMethod", "RedirectURI", "ClientNonce", "Meta"],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

pub(crate) static OIDC_CALLBACK: BodySchema = BodySchema {
    values: &["AuthMethod", "State", "Code", "ClientNonce"],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

pub(crate) static BOOTSTRAP: BodySchema = BodySchema {
    values: &["BootstrapSecret"],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

pub(crate) static AGENT_TOKEN: BodySchema = BodySchema {
    values: &["Token"],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};

/// An element of a request that checks the permissions of a token.
pub(crate) static PERMISSION: BodySchema = BodySchema {
    values: &["Resource", "Segment", "Access"],
    includes: &[&SCOPE],
    ..BodySchema::EMPTY
};
