//! Records and responses of `/v1/acl/`.
//!
//! The records are also used as request bodies. They omit empty fields, and preserve unknown fields so that an update
//! does not drop them. See [`round_trip`](crate::round_trip).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::round_trip::null_as_default;

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclTokenRecord {
    #[serde(rename = "AccessorID", skip_serializing_if = "String::is_empty")]
    pub accessor_id: String,
    #[serde(rename = "SecretID", skip_serializing_if = "String::is_empty")]
    pub secret_id: String,
    pub description: String,
    pub local: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub auth_method: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub create_time: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub expiration_time: String,
    /// Set only when creating a token.
    #[serde(rename = "ExpirationTTL", skip_serializing_if = "Option::is_none")]
    pub expiration_ttl: Option<String>,
    #[serde(flatten)]
    pub grants: AclGrantLists,
    #[serde(flatten)]
    pub revision: AclRecordRevision,
    #[serde(flatten)]
    pub unknown_fields: Map<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclPolicyRecord {
    #[serde(rename = "ID", skip_serializing_if = "String::is_empty")]
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Empty in list responses.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub rules: String,
    /// Empty if the policy is valid in all datacenters.
    #[serde(
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub datacenters: Vec<String>,
    #[serde(flatten)]
    pub revision: AclRecordRevision,
    #[serde(flatten)]
    pub unknown_fields: Map<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclRoleRecord {
    #[serde(rename = "ID", skip_serializing_if = "String::is_empty")]
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    #[serde(flatten)]
    pub grants: AclGrantLists,
    #[serde(flatten)]
    pub revision: AclRecordRevision,
    #[serde(flatten)]
    pub unknown_fields: Map<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclAuthMethodRecord {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(rename = "Type", skip_serializing_if = "String::is_empty")]
    pub method_type: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    #[serde(rename = "MaxTokenTTL", skip_serializing_if = "String::is_empty")]
    pub max_token_ttl: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub token_locality: String,
    /// Configuration specific to the auth method type. Null in list responses.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub config: Value,
    #[serde(flatten)]
    pub revision: AclRecordRevision,
    #[serde(flatten)]
    pub unknown_fields: Map<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclBindingRuleRecord {
    #[serde(rename = "ID", skip_serializing_if = "String::is_empty")]
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub auth_method: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub bind_type: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub bind_name: String,
    /// Template variables. See [`template_name_variable`].
    #[serde(skip_serializing_if = "Value::is_null")]
    pub bind_vars: Value,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub selector: String,
    #[serde(flatten)]
    pub revision: AclRecordRevision,
    #[serde(flatten)]
    pub unknown_fields: Map<String, Value>,
}

/// The fields that servers set on each write.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclRecordRevision {
    /// Base64-encoded. Auth methods and binding rules have no hash.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub hash: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub modify_index: Option<u64>,
}

/// The policies, roles and identities that grant permissions to a token or role.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclGrantLists {
    #[serde(
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub policies: Vec<AclRecordLink>,
    /// Always empty in a role.
    #[serde(
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub roles: Vec<AclRecordLink>,
    #[serde(
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub service_identities: Vec<AclServiceIdentityGrant>,
    #[serde(
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub node_identities: Vec<AclNodeIdentityGrant>,
    #[serde(
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub templated_policies: Vec<AclTemplatedPolicyGrant>,
}

/// A reference to a policy or role. A request needs only one of the fields.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclRecordLink {
    #[serde(rename = "ID", skip_serializing_if = "String::is_empty")]
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclServiceIdentityGrant {
    pub service_name: String,
    #[serde(
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub datacenters: Vec<String>,
    #[serde(flatten)]
    pub unknown_fields: Map<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclNodeIdentityGrant {
    pub node_name: String,
    pub datacenter: String,
    #[serde(flatten)]
    pub unknown_fields: Map<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclTemplatedPolicyGrant {
    pub template_name: String,
    /// Template variables. See [`template_name_variable`].
    #[serde(skip_serializing_if = "Value::is_null")]
    pub template_variables: Value,
    #[serde(
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub datacenters: Vec<String>,
    #[serde(flatten)]
    pub unknown_fields: Map<String, Value>,
}

/// Returns the `Name` variable of a templated policy, or an empty string if it is not set. Also accepts Consul's
/// lowercase `name`.
///
/// The variables are otherwise left untyped, because users supply them and the servers validate them.
#[must_use]
pub fn template_name_variable(variables: &Value) -> String {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct KnownTemplateVariables {
        #[serde(rename = "Name", alias = "name")]
        name: String,
    }
    let known = KnownTemplateVariables::deserialize(variables);
    known.unwrap_or_default().name
}

/// The response of `/v1/acl/auth-method/NAME`, with the settings that determine how login tokens are read.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclAuthMethodOutline {
    pub name: String,
    pub config: AuthMethodConfigOutline,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AuthMethodConfigOutline {
    /// URL of the issuer's key set. Empty if the keys come from another source.
    #[serde(rename = "JWKSURL")]
    pub key_set_url: String,
    /// Variable names, keyed by claim. The values are returned as the user wrote them, so they may also be numbers or
    /// booleans.
    pub claim_mappings: BTreeMap<String, Value>,
}

/// The response of `/v1/acl/token/ID?expanded=true`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclExpandedToken {
    pub expanded_policies: Vec<AclPolicyRecord>,
    pub expanded_roles: Vec<AclRoleRecord>,
    pub resolved_by_agent: String,
    #[serde(rename = "AgentACLDefaultPolicy")]
    pub default_policy: String,
    #[serde(rename = "AgentACLDownPolicy")]
    pub down_policy: String,
    #[serde(flatten)]
    pub token: AclTokenRecord,
}

/// A built-in template, as in `/v1/acl/templated-policy/name/NAME`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AclTemplateDescription {
    pub template_name: String,
    pub description: String,
    /// Empty if the template has no variables.
    pub schema: String,
    pub template: String,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_fields_and_nested_nulls_survive_round_trip() {
        let stored = json!({
            "AccessorID": "a1", "Description": "", "Local": true, "Hash": "AQID", "CreateIndex": 5, "ModifyIndex": 6,
            "Policies": [{"ID": "p1", "Name": "kv"}], "Newer": {"Limit": null},
            "ServiceIdentities": [{"ServiceName": "web", "Newer": 1}],
        });
        let token = AclTokenRecord::deserialize(&stored).unwrap();
        assert_eq!(token.unknown_fields.keys().collect::<Vec<_>>(), ["Newer"]);
        assert_eq!(json!(token), stored);
    }

    #[test]
    fn null_and_empty_lists_are_accepted_and_omitted_on_serialization() {
        // Consul before 1.17 rejects `TemplatedPolicies` even if the list is empty.
        let stored = json!({"ID": "r1", "Policies": null, "TemplatedPolicies": []});
        let role = AclRoleRecord::deserialize(&stored).unwrap();
        assert_eq!(json!(role), json!({"ID": "r1"}));
    }
}
