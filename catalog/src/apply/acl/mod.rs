//! Applies commands that modify tokens, policies, roles, auth methods and binding rules.
//!
//! Enforces unique names, valid references between rows, immutable fields and limits. Secrets are hashed, rules are
//! parsed and the caller is authorized before the command is proposed.
//!
//! See the Consul HTTP API, "ACLs". Error messages match Consul's where Consul has an equivalent.

mod auth_method;
mod binding_rule;
mod initial;
mod policy;
mod role;
mod token;

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, acl_command::Op};

use crate::acl::built_in;
use crate::keys;
use crate::refusal::{CatalogCommandResult, conflict, internal, invalid};
use crate::rows::StateChange;
use crate::state::AclTables;

/// Maximum number of tokens, including tokens created by logins.
pub const ACL_TOKENS_MAX: usize = 65_536;
/// Maximum number of policies.
pub const ACL_POLICIES_MAX: usize = 16_384;
/// Maximum number of roles.
pub const ACL_ROLES_MAX: usize = 16_384;
/// Maximum number of auth methods.
pub const ACL_AUTH_METHODS_MAX: usize = 1_024;
/// Maximum number of binding rules.
pub const ACL_BINDING_RULES_MAX: usize = 16_384;
/// Maximum size of a policy's rules as text.
pub const ACL_RULES_BYTES_MAX: usize = 512 << 10;
/// Maximum size of a token, role, auth method or binding rule in bytes.
pub const ACL_ROW_BYTES_MAX: usize = 64 << 10;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::AclCommand,
) -> CatalogCommandResult {
    let update = command.update;
    match &command.op {
        Some(Op::Initialize(command)) => initial::initialize(change, now, command),
        Some(Op::Bootstrap(command)) => initial::bootstrap(change, now, command),
        Some(Op::TokenSet(token)) => token::set(change, now, token, update),
        Some(Op::TokensDelete(command)) => token::delete(change, now, command),
        Some(Op::PolicySet(policy)) => policy::set(change, policy, update),
        Some(Op::PolicyDelete(id)) => policy::delete(change, id),
        Some(Op::RoleSet(role)) => role::set(change, role, update),
        Some(Op::RoleDelete(id)) => role::delete(change, id),
        Some(Op::AuthMethodSet(method)) => auth_method::set(change, method, update),
        Some(Op::AuthMethodDelete(name)) => auth_method::delete(change, name),
        Some(Op::BindingRuleSet(rule)) => binding_rule::set(change, rule, update),
        Some(Op::BindingRuleDelete(id)) => binding_rule::delete(change, id),
        Some(Op::SecretsKey(key)) => {
            if !(key.only_new && change.state.acl_initialized()) {
                change.set_acl_secrets_key(&key.sealed);
            }
            Ok(crate::refusal::unit())
        }
        None => Err(invalid("acl.verb", "The command has no ACL operation")),
    }
}

/// Checks that the row exists for an update, or does not exist for a create. Returns the existing row, if any.
fn row_to_update<T>(
    known: Option<&Arc<T>>,
    update: bool,
    unknown: impl FnOnce() -> v1::Refusal,
    exists: impl FnOnce() -> v1::Refusal,
) -> Result<Option<&Arc<T>>, v1::Refusal> {
    match (known, update) {
        (None, true) => Err(unknown()),
        (Some(_), false) => Err(exists()),
        _ => Ok(known),
    }
}

/// Checks that a table has room for one more row.
fn check_capacity(what: &str, rows: usize, max: usize) -> Result<(), v1::Refusal> {
    if rows < max {
        return Ok(());
    }
    Err(conflict(
        "acl.limit",
        format!("there are already {max} {what}, which is the limit: delete some"),
    ))
}

fn check_size(row: &impl prost::Message) -> Result<(), v1::Refusal> {
    let bytes = row.encoded_len();
    if bytes <= ACL_ROW_BYTES_MAX {
        return Ok(());
    }
    Err(invalid(
        "acl.limit",
        format!("{bytes} bytes exceed the limit of {ACL_ROW_BYTES_MAX} bytes"),
    ))
}

/// Builds the error for a name that another row already uses. Names are compared case-insensitively.
fn name_taken(reason: &'static str, kind: &str, name: &str, update: bool) -> v1::Refusal {
    let message = if update {
        let row = kind.to_ascii_lowercase();
        format!("Invalid {kind}: A {row} with name {name:?} already exists")
    } else {
        format!("Invalid {kind}: A {kind} with Name {name:?} already exists")
    };
    internal(reason, message)
}

/// Deduplicates the policy ids that a token or role references. Fails if a policy does not exist.
fn linked_policies(acl: &AclTables, ids: &[String]) -> Result<Vec<String>, v1::Refusal> {
    // Treat built-in policies as existing, because the command that creates them can also contain tokens that reference
    // them.
    let exists = |id: &str| acl.policies.contains_key(id) || built_in::policy_name(id).is_some();
    linked_rows(ids, "acl.policy.unknown", "policy", exists)
}

/// Deduplicates the role ids that a token references. Fails if a role does not exist.
fn linked_roles(acl: &AclTables, ids: &[String]) -> Result<Vec<String>, v1::Refusal> {
    linked_rows(ids, "acl.role.unknown", "role", |id| {
        acl.roles.contains_key(id)
    })
}

fn linked_rows(
    ids: &[String],
    reason: &'static str,
    kind: &str,
    exists: impl Fn(&str) -> bool,
) -> Result<Vec<String>, v1::Refusal> {
    let mut seen = BTreeSet::new();
    let mut linked = Vec::new();
    for id in ids {
        let id = keys::fold(id).into_owned();
        if !exists(&id) {
            return Err(internal(
                reason,
                format!("No such ACL {kind} with ID {id:?}"),
            ));
        }
        if seen.insert(id.clone()) {
            linked.push(id);
        }
    }
    Ok(linked)
}
