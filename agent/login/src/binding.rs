//! Binding rules, which determine the permissions granted to a verified login.
//!
//! Evaluates selectors, expands the `BindName` and `BindVars` templates, and validates the resulting names. Roles and
//! policies are returned by name without being looked up.
//!
//! See "ACL Binding Rules" in the Consul HTTP API docs.

use std::sync::Arc;

use weft_catalog::acl::identity::TEMPLATES;
use weft_proto::service_name::{ServiceName, parse_namespace};
use weft_proto::v1;

use crate::aws_iam::IamIdentity;
use crate::claims::{IdentityKind, LoginClaims, ServiceAccount};
use crate::error::LoginError;
use crate::settings::MethodSettings;
use crate::template::{self, VariableLookup};

/// Maximum length of a service, node or role name.
const NAME_BYTES_MAX: usize = 256;
/// Maximum length of a policy name.
const POLICY_NAME_BYTES_MAX: usize = 128;

/// Permissions to attach to the ACL token created by a login.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LoginGrants {
    /// Policy names, with values from claims converted to lowercase. The policies may not exist.
    pub policies: Vec<String>,
    /// Role names, with values from claims converted to lowercase. The roles may not exist.
    pub roles: Vec<String>,
    pub service_identities: Vec<v1::AclServiceIdentity>,
    /// Node identities. The datacenter is left empty for the caller to fill in.
    pub node_identities: Vec<v1::AclNodeIdentity>,
    pub templated_policies: Vec<v1::AclTemplatedPolicy>,
}

/// Returns the permissions granted by the binding rules that match the login. If the result is empty, the caller must
/// deny the login.
///
/// `rules` must contain all binding rules of the auth method.
///
/// Fails with [`LoginError::Denied`] if any matching rule produces an invalid name. As in Consul, this denies the whole
/// login.
pub fn bind(
    claims: &LoginClaims,
    rules: &[Arc<v1::AclBindingRule>],
) -> Result<LoginGrants, LoginError> {
    let variable = |name: &str| claims.variable(name).map(str::to_owned);
    let mut grants = LoginGrants::default();
    for rule in rules.iter().filter(|rule| claims.matches(&rule.selector)) {
        grants.add(rule, &variable).map_err(|error| {
            let message = format!(
                "binding rule {} cannot be applied to this login: {error}. An operator must \
                 correct the rule or the claim mappings",
                rule.id
            );
            LoginError::denied("login.bind_name", message)
        })?;
    }
    Ok(grants)
}

/// Validates the parts of a binding rule that do not depend on its auth method.
///
/// Fails with [`LoginError::Invalid`].
pub fn check_binding_rule(rule: &v1::AclBindingRule) -> Result<(), LoginError> {
    let selector = IdentityKind::Token.check_selector(&rule.selector);
    let selector = selector
        .or_else(|error| {
            let kubernetes = IdentityKind::Kubernetes.check_selector(&rule.selector);
            let other = kubernetes.or_else(|_| IdentityKind::AwsIam.check_selector(&rule.selector));
            other.map_err(|_| error)
        })
        .map_err(|error| error.to_string());
    let is_service_account = |name: &str| ServiceAccount::FIELDS.contains(&name);
    check_rule(rule, selector, &|name| {
        name.strip_prefix("value.")
            .is_some_and(|name| !name.is_empty())
            || name
                .strip_prefix("serviceaccount.")
                .is_some_and(is_service_account)
            || IamIdentity::is_variable(name)
    })
}

/// Validates a binding rule against its auth method, including that the method provides the variables and selectors
/// used by the rule.
///
/// Fails with [`LoginError::Invalid`].
pub fn check_binding_rule_of_method(
    rule: &v1::AclBindingRule,
    method: &v1::AclAuthMethod,
) -> Result<(), LoginError> {
    let settings = MethodSettings::parse(method)?;
    let selector = settings.identity_kind().check_selector(&rule.selector);
    let selector = selector.map_err(|error| error.to_string());
    let variables = settings.variables();
    check_rule(rule, selector, &|name| variables.contains(name))
}

fn check_rule(
    rule: &v1::AclBindingRule,
    selector: Result<(), String>,
    has_variable: &dyn Fn(&str) -> bool,
) -> Result<(), LoginError> {
    if rule.auth_method.is_empty() {
        return Err(LoginError::invalid_rule("no AuthMethod is set"));
    }
    if let Err(error) = selector {
        let message = format!("Selector is invalid: {error}");
        return Err(LoginError::invalid_rule(message));
    }
    if rule.bind_type.is_empty() {
        return Err(LoginError::invalid_rule("no BindType is set"));
    }
    if rule.bind_name.is_empty() {
        return Err(LoginError::invalid_rule("no BindName is set"));
    }
    // Substitute a valid placeholder for each variable, so that the rest of the template can be validated.
    let sample = |name: &str| has_variable(name).then(|| "sample".to_owned());
    let applied = LoginGrants::default().add(rule, &sample);
    applied.map_err(LoginError::invalid_rule)
}

impl LoginGrants {
    /// Returns `true` if no permissions were granted, in which case the login must be denied.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn add(
        &mut self,
        rule: &v1::AclBindingRule,
        variable: VariableLookup<'_>,
    ) -> Result<(), String> {
        let name = |is_valid: fn(&str) -> bool| {
            let name = render(&rule.bind_name, variable);
            let name = name.map_err(|error| format!("invalid BindName: {error}"))?;
            if is_valid(&name) {
                Ok(name)
            } else {
                let kind = &rule.bind_type;
                Err(format!(
                    "invalid BindName: {name:?} is not a valid name of a {kind}"
                ))
            }
        };
        match rule.bind_type.as_str() {
            "policy" => push_new(&mut self.policies, name(is_policy_name)?),
            "role" => push_new(&mut self.roles, name(is_role_name)?),
            "service" => {
                let identity = v1::AclServiceIdentity {
                    // Allow a namespace only if the rule itself contains a slash, so that a claim value cannot select a
                    // namespace.
                    service_name: if rule.bind_name.contains('/') {
                        name(is_namespaced_identity_name)?
                    } else {
                        name(is_identity_name)?
                    },
                    datacenters: Vec::new(),
                };
                push_new(&mut self.service_identities, identity);
            }
            "node" => {
                let identity = v1::AclNodeIdentity {
                    node_name: name(is_identity_name)?,
                    datacenter: String::new(),
                };
                push_new(&mut self.node_identities, identity);
            }
            "templated-policy" => {
                push_new(
                    &mut self.templated_policies,
                    templated_policy(rule, variable)?,
                );
            }
            other => return Err(format!("unknown BindType {other:?}")),
        }
        Ok(())
    }
}

fn push_new<T: PartialEq>(grants: &mut Vec<T>, new: T) {
    if !grants.contains(&new) {
        grants.push(new);
    }
}

fn templated_policy(
    rule: &v1::AclBindingRule,
    variable: VariableLookup<'_>,
) -> Result<v1::AclTemplatedPolicy, String> {
    let name = &rule.bind_name;
    let template = TEMPLATES.iter().find(|template| template.name == *name);
    let template = template.ok_or_else(|| {
        format!(
            "invalid BindName: there is no templated policy {name:?}; see `weft acl \
             templated-policy list`"
        )
    })?;
    if let Some(unknown) = rule.bind_vars.keys().find(|key| *key != "Name") {
        return Err(format!(
            "invalid BindVars: there is no variable {unknown:?}; the only one is \"Name\""
        ));
    }
    let mut variable_name = String::new();
    if template.needs_name {
        let value = rule.bind_vars.get("Name").map_or("", String::as_str);
        variable_name =
            render(value, variable).map_err(|error| format!("invalid BindVars: {error}"))?;
        if !is_variable_value(&variable_name) {
            return Err(format!(
                "invalid BindVars: {name} needs a \"Name\", and {variable_name:?} is not a valid name"
            ));
        }
    }
    Ok(v1::AclTemplatedPolicy {
        template_name: name.clone(),
        variable_name,
        datacenters: Vec::new(),
    })
}

/// Replaces each `${variable}` with its lowercased value, as Consul does, because service and node identity names
/// cannot contain uppercase letters.
fn render(template: &str, variable: VariableLookup<'_>) -> Result<String, String> {
    let lower_case = |name: &str| variable(name).map(|value| value.to_lowercase());
    template::render(template, &lower_case)
}

/// Returns `true` if `name` is a valid service or node identity name. Valid names consist of lowercase letters, digits,
/// `-` and `_`, and start and end with a letter or digit.
fn is_identity_name(name: &str) -> bool {
    let is_letter = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = name.as_bytes();
    name.len() <= NAME_BYTES_MAX
        && bytes.first().is_some_and(is_letter)
        && bytes.last().is_some_and(is_letter)
        && bytes
            .iter()
            .all(|byte| is_letter(byte) || b"-_".contains(byte))
}

fn is_namespaced_identity_name(text: &str) -> bool {
    let name = ServiceName::parse(text);
    text.contains('/') && parse_namespace(name.namespace()).is_ok() && is_identity_name(name.name())
}

fn is_role_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Returns `true` if `name` is a valid policy name. Built-in policies have the prefix `builtin/`.
fn is_policy_name(name: &str) -> bool {
    let own = name.strip_prefix("builtin/").unwrap_or(name);
    name.len() <= POLICY_NAME_BYTES_MAX && is_role_name(own)
}

/// Returns `true` if `value` is a valid templated policy variable. The value becomes a label in ACL rules, so it must
/// not require escaping.
fn is_variable_value(value: &str) -> bool {
    let is_allowed = |c: char| !c.is_control() && c != '"' && c != '\\';
    (1..=NAME_BYTES_MAX).contains(&value.len()) && value.chars().all(is_allowed)
}

#[cfg(test)]
mod tests;
