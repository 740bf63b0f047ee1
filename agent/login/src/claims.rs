//! The claims of a verified credential, in the form used by binding rules.
//!
//! Applies claim mappings and implements the `value.…`, `list.…` and `serviceaccount.…` selectors. The credential must
//! already have been verified.
//!
//! See "JSON Web Token (JWT) auth method" and "Trusted Identity Attributes via Claim Mappings" in the Consul docs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use weft_catalog::filter::{self, RecordFilterError, Selectable, SelectedValue, SelectorType};

use crate::aws_iam::IamIdentity;
use crate::error::LoginError;

/// The verified identity of a login, against which binding rules are evaluated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginClaims {
    identity: VerifiedIdentity,
    /// Values available for `${…}` interpolation in binding rules.
    variables: BTreeMap<String, String>,
    meta: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum VerifiedIdentity {
    Token(MappedClaims),
    Kubernetes(ServiceAccount),
    AwsIam(IamIdentity),
}

/// A token's claims, keyed by the names from the auth method's claim mappings. Absent claims have no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MappedClaims {
    values: BTreeMap<String, String>,
    lists: BTreeMap<String, Vec<String>>,
}

/// A Kubernetes service account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceAccount {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
}

/// An auth method's `ClaimMappings` and `ListClaimMappings`, each of which maps claims to the names used in binding
/// rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClaimMappings {
    values: BTreeMap<String, String>,
    lists: BTreeMap<String, String>,
}

/// The kind of identity that selectors refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdentityKind {
    Token,
    Kubernetes,
    AwsIam,
}

impl LoginClaims {
    pub(crate) fn from_token_claims(
        claims: &Value,
        mappings: &ClaimMappings,
        meta: BTreeMap<String, String>,
    ) -> Result<Self, LoginError> {
        let mapped = mappings.apply(claims)?;
        // If the token lacks a mapped claim, the variable is set to an empty string.
        let variables = mappings.values.values().map(|name| {
            let value = mapped.values.get(name).cloned().unwrap_or_default();
            (format!("value.{name}"), value)
        });
        Ok(Self {
            variables: variables.collect(),
            identity: VerifiedIdentity::Token(mapped),
            meta,
        })
    }

    pub(crate) fn from_service_account(account: ServiceAccount) -> Self {
        let variables = ServiceAccount::FIELDS.map(|field| {
            let value = account.field(field).unwrap_or_default().to_owned();
            (format!("serviceaccount.{field}"), value)
        });
        Self {
            variables: variables.into(),
            identity: VerifiedIdentity::Kubernetes(account),
            meta: BTreeMap::new(),
        }
    }

    pub(crate) fn from_iam_identity(identity: IamIdentity) -> Self {
        Self {
            variables: identity.variables(),
            identity: VerifiedIdentity::AwsIam(identity),
            meta: BTreeMap::new(),
        }
    }

    /// Returns the `Meta` from the request that started a browser login, for use in the token's description. Empty for
    /// other login types, where the caller reads `Meta` directly from the login request.
    #[must_use]
    pub const fn meta(&self) -> &BTreeMap<String, String> {
        &self.meta
    }

    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// Returns `true` if this login matches a binding rule's selector. An invalid selector never matches.
    pub(crate) fn matches(&self, selector: &str) -> bool {
        if selector.is_empty() {
            return true;
        }
        let Ok(filter) = filter::parse(selector) else {
            return false;
        };
        match &self.identity {
            VerifiedIdentity::Token(claims) => {
                filter.check::<MappedClaims>().is_ok() && filter.matches(claims)
            }
            VerifiedIdentity::Kubernetes(account) => {
                filter.check::<ServiceAccount>().is_ok() && filter.matches(account)
            }
            VerifiedIdentity::AwsIam(identity) => {
                filter.check::<IamIdentity>().is_ok() && filter.matches(identity)
            }
        }
    }
}

impl IdentityKind {
    /// Validates a binding rule's selector for this kind of identity.
    pub(crate) fn check_selector(self, selector: &str) -> Result<(), RecordFilterError> {
        if selector.is_empty() {
            return Ok(());
        }
        let filter = filter::parse(selector)?;
        match self {
            Self::Token => filter.check::<MappedClaims>(),
            Self::Kubernetes => filter.check::<ServiceAccount>(),
            Self::AwsIam => filter.check::<IamIdentity>(),
        }
    }
}

impl ClaimMappings {
    /// Creates the mappings. Fails if two claims are mapped to the same name.
    pub(crate) fn new(
        values: BTreeMap<String, String>,
        lists: BTreeMap<String, String>,
    ) -> Result<Self, String> {
        for (setting, mappings) in [("ClaimMappings", &values), ("ListClaimMappings", &lists)] {
            let mut names = BTreeSet::new();
            if let Some(name) = mappings.values().find(|name| !names.insert(*name)) {
                return Err(format!(
                    "{setting} contains multiple mappings for key {name:?}"
                ));
            }
        }
        Ok(Self { values, lists })
    }

    /// Returns the names of the variables available to binding rules.
    pub(crate) fn variables(&self) -> BTreeSet<String> {
        let names = self.values.values();
        names.map(|name| format!("value.{name}")).collect()
    }

    /// Returns `true` if any mapped claim is missing from the token.
    pub(crate) fn is_incomplete(&self, claims: &Value) -> bool {
        let mut sources = self.values.keys().chain(self.lists.keys());
        sources.any(|source| find_claim(claims, source).is_none())
    }

    fn apply(&self, claims: &Value) -> Result<MappedClaims, LoginError> {
        let mut mapped = MappedClaims::default();
        for (source, name) in &self.values {
            if let Some(value) = find_claim(claims, source) {
                let text = claim_text(value).ok_or_else(|| unusable_claim(source, "text"))?;
                mapped.values.insert(name.clone(), text);
            }
        }
        for (source, name) in &self.lists {
            if let Some(value) = find_claim(claims, source) {
                let list = claim_list(value).ok_or_else(|| unusable_claim(source, "a list"))?;
                mapped.lists.insert(name.clone(), list);
            }
        }
        Ok(mapped)
    }
}

/// Looks up a claim by JSON pointer (`/groups/0`), by name, or by dotted path (`realm_access.roles`).
fn find_claim<'c>(claims: &'c Value, source: &str) -> Option<&'c Value> {
    let found = if source.starts_with('/') {
        claims.pointer(source)
    } else {
        // Try the literal name first, because claim names may contain dots, as in `https://example.com/groups`.
        claims.get(source).or_else(|| {
            let mut names = source.split('.');
            names.try_fold(claims, |value, name| value.get(name))
        })
    };
    found.filter(|value| !value.is_null())
}

/// Converts a string, boolean or number claim to a string. Floats are truncated to integers, as in Consul.
fn claim_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(boolean) => Some(boolean.to_string()),
        Value::Number(number) if number.is_f64() => {
            number.as_f64().map(|number| (number as i64).to_string())
        }
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// Converts a claim to a list of strings. A scalar is treated as a one-element list, because some providers encode such
/// lists as scalars.
fn claim_list(value: &Value) -> Option<Vec<String>> {
    let items = match value {
        Value::Array(items) => items.as_slice(),
        single => std::slice::from_ref(single),
    };
    let mut texts: Vec<String> = items.iter().map(claim_text).collect::<Option<_>>()?;
    texts.retain(|text| !text.is_empty());
    Some(texts)
}

fn unusable_claim(source: &str, wanted: &str) -> LoginError {
    LoginError::denied(
        "login.claim",
        format!(
            "the token's claim {source:?} is not {wanted}: an operator must correct the claim mappings of the auth \
             method"
        ),
    )
}

impl Selectable for MappedClaims {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        match selector {
            ["value" | "list"] => Some(SelectorType::Map),
            ["value", _] => Some(SelectorType::Text),
            ["list", _] => Some(SelectorType::List),
            _ => None,
        }
    }

    fn any(&self, selector: &[&str], test: &mut dyn FnMut(SelectedValue<'_>) -> bool) -> bool {
        match selector {
            ["value"] => test(SelectedValue::Map(&self.values)),
            ["value", name] => {
                let value = self.values.get(*name);
                test(value.map_or(SelectedValue::Missing, |text| SelectedValue::Text(text)))
            }
            ["list"] => {
                let names: Vec<&str> = self.lists.keys().map(String::as_str).collect();
                test(SelectedValue::Names(&names))
            }
            ["list", name] => {
                let list = self.lists.get(*name);
                test(list.map_or(SelectedValue::Missing, |texts| SelectedValue::Texts(texts)))
            }
            _ => false,
        }
    }
}

impl ServiceAccount {
    pub(crate) const FIELDS: [&'static str; 3] = ["namespace", "name", "uid"];

    fn field(&self, name: &str) -> Option<&str> {
        match name {
            "namespace" => Some(&self.namespace),
            "name" => Some(&self.name),
            "uid" => Some(&self.uid),
            _ => None,
        }
    }
}

impl Selectable for ServiceAccount {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        match selector {
            ["serviceaccount", field] if Self::FIELDS.contains(field) => Some(SelectorType::Text),
            _ => None,
        }
    }

    fn any(&self, selector: &[&str], test: &mut dyn FnMut(SelectedValue<'_>) -> bool) -> bool {
        let value = match selector {
            ["serviceaccount", field] => self.field(field),
            _ => None,
        };
        value.is_some_and(|text| test(SelectedValue::Text(text)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let pairs = pairs.iter();
        pairs.map(|(a, b)| ((*a).into(), (*b).into())).collect()
    }

    fn login(claims: &Value) -> Result<LoginClaims, LoginError> {
        let values = map(&[
            ("email", "email"),
            ("/org/id", "org"),
            ("org.team", "team"),
            ("https://example.com/admin", "admin"),
            ("absent", "absent"),
        ]);
        let lists = map(&[("groups", "groups"), ("/org/roles", "roles")]);
        let mappings = ClaimMappings::new(values, lists).unwrap();
        LoginClaims::from_token_claims(claims, &mappings, BTreeMap::new())
    }

    #[test]
    fn selectors_match_mapped_claims_as_strings() {
        let claims = login(&json!({
            "email": "eve@example.com", "groups": ["dev", 7, ""], "https://example.com/admin": true,
            "org": {"id": 42, "team": "pay", "roles": "on-call"}, "secret": "not mapped",
        }))
        .unwrap();
        for (selector, matches) in [
            ("", true),
            ("value.email == \"eve@example.com\"", true),
            ("value.org == 42 and value.team == pay", true),
            ("value.admin == true", true),
            ("\"dev\" in list.groups and \"7\" in list.groups", true),
            ("list.groups contains \"\"", false),
            ("\"on-call\" in list.roles", true),
            ("value.team matches \"^p\"", true),
            // These selectors refer to a claim that is missing from the token.
            ("\"absent\" in value", false),
            ("value.absent is empty", true),
            ("value.absent == \"\"", false),
            // An unmapped claim, a selector for a different auth method type, and a syntax error never match.
            ("value.secret == \"not mapped\"", false),
            ("not (serviceaccount.name == \"x\")", false),
            ("value.email ==", false),
        ] {
            assert_eq!(claims.matches(selector), matches, "{selector}");
        }
        assert_eq!(claims.variable("value.team"), Some("pay"));
        assert_eq!(claims.variable("value.absent"), Some(""));
        assert_eq!(claims.variable("value.secret"), None);
    }

    #[test]
    fn login_is_denied_when_claim_has_wrong_type() {
        for claims in [
            json!({"email": ["a", "b"]}),
            json!({"email": {"address": "a"}}),
            json!({"groups": [["dev"]]}),
            json!({"groups": {"dev": true}}),
        ] {
            let error = login(&claims).unwrap_err();
            assert_eq!(error.reason(), "login.claim", "{claims}");
        }
        assert!(login(&json!({"email": null, "groups": null})).is_ok());
    }

    #[test]
    fn mapping_two_claims_to_same_name_is_rejected() {
        let twice = map(&[("a", "x"), ("b", "x")]);
        let error = ClaimMappings::new(BTreeMap::new(), twice).unwrap_err();
        assert_eq!(
            error,
            "ListClaimMappings contains multiple mappings for key \"x\""
        );
    }
}
