//! Fault cases for the access control checks.

use serde_json::json;

use super::{Fault, at, counted};
use crate::paths;

pub(super) const FAULTS: &[Fault] = &[
    (&["acl.own_tokens"], |facts| {
        at(facts, paths::OWN_TOKENS)[0]["State"] = "gone".into()
    }),
    (&["acl.own_tokens"], |facts| {
        at(facts, paths::OWN_TOKENS)[0]["ExpirationTime"] = "2026-06-01T08:00:00Z".into()
    }),
    (&["dns.answers"], |facts| {
        at(facts, paths::OWN_TOKENS)[1]["State"] = "insufficient".into()
    }),
    (&["acl.default_policy"], |facts| {
        let config = &mut at(facts, paths::SELF)["DebugConfig"];
        config["ACLResolverSettings"]["ACLDefaultPolicy"] = "allow".into();
    }),
    (&["acl.anonymous"], |facts| {
        *at(facts, paths::ACL_TOKENS) = json!([{
            "AccessorID": "00000000-0000-0000-0000-000000000002",
            "Policies": [{"ID": "00000000-0000-0000-0000-000000000001", "Name": "global-management"}],
        }]);
    }),
    (&["acl.expiring_tokens"], |facts| {
        *at(facts, paths::ACL_TOKENS) = json!([
            {"AccessorID": "a", "Description": "backup", "ExpirationTime": "2026-06-01T00:40:00.000Z"},
            {"AccessorID": "b", "AuthMethod": "ci", "ExpirationTime": "2026-06-01T00:40:00.000Z"},
        ]);
    }),
    (&["acl.login_keys"], |facts| {
        at(facts, "/v1/acl/auth-method/nomad")["Config"]["JWKSURL"] =
            "http://10.0.0.5:4646/keys".into();
    }),
    (&["acl.login_namespace"], |facts| {
        at(facts, paths::BINDING_RULES)[0]["BindName"] = "${value.ns_service}".into();
    }),
    (&["acl.namespace_rules"], |facts| {
        at(facts, "/v1/acl/policy/p1")["Rules"] = r#"service "shop/db" { policy = "deny" }"#.into();
    }),
    (&["acl.open_api"], |facts| {
        at(facts, paths::SELF)["DebugConfig"]["ACLsEnabled"] = false.into();
    }),
    (&["acl.unknown_tokens"], |facts| {
        let labels = json!({"reason": "acl.denied.unknown_token"});
        counted(facts, "weft_acl_resolve_refused_total", labels, 90);
    }),
    (&["acl.denied"], |facts| {
        let labels = json!({"resource": "key", "access": "write"});
        counted(facts, "weft_acl_denied_total", labels, 90);
    }),
    (&["acl.audit_log"], |facts| {
        counted(facts, "weft_audit_dropped_total", json!({}), 1);
    }),
];
