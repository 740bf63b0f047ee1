//! Creates, redeems and revokes join tokens.
//!
//! A token is valid for a limited time. It admits either one node with one public key, or a limited number of nodes in
//! a group.
//!
//! Only hashes of secrets are compared. Secrets are 32 random bytes, so the comparison does not need to be
//! constant-time.

use weft_base::ShellCommand;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, join_token_command::Op};

use super::machine;
use crate::keys;
use crate::machine::MACHINES_MIN_VERSION;
use crate::refusal::{CatalogCommandResult, conflict, invalid, not_found, unit};
use crate::revocation::CREDENTIALS_MIN_VERSION;
use crate::rows::StateChange;
use crate::state::JoinTokenTable;
use crate::topics::TableTopic;

/// Maximum number of stored join tokens. Used and expired tokens are evicted to make room for new tokens.
pub const JOIN_TOKENS_MAX: usize = 65_536;
/// Maximum number of join tokens, including used and expired tokens, while the cluster version is below
/// [`MACHINES_MIN_VERSION`].
const VERSION_5_TOKENS_MAX: usize = 4096;
/// Maximum TTL of a group join token (one year).
pub const GROUP_TOKEN_TTL_MILLIS_MAX: u64 = 365 * 24 * 3_600_000;
/// Maximum TTL of a single-node join token (one week).
pub const JOIN_TOKEN_TTL_MILLIS_MAX: u64 = 7 * 24 * 3_600_000;
/// Length of a SHA-256 hash.
const HASH_BYTES: usize = 32;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::JoinTokenCommand,
) -> CatalogCommandResult {
    match &command.op {
        Some(Op::Create(create)) => create_token(change, now, create),
        Some(Op::Redeem(redeem)) => redeem_token(change, now, redeem),
        Some(Op::Revoke(id)) => revoke_token(change, id),
        None => Err(invalid(
            "join_token.verb",
            "The command has no join token operation",
        )),
    }
}

fn create_token(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    create: &v1::JoinTokenCreate,
) -> CatalogCommandResult {
    let (has_nodes, ttl_millis_max) = match &create.group {
        Some(group) => (
            create.node.is_empty() && !group.node_prefix.is_empty() && group.uses_max > 0,
            GROUP_TOKEN_TTL_MILLIS_MAX,
        ),
        None => (!create.node.is_empty(), JOIN_TOKEN_TTL_MILLIS_MAX),
    };
    if create.id.is_empty() || !has_nodes || create.secret_hash.len() != HASH_BYTES {
        return Err(invalid(
            "join_token.incomplete",
            "A join token needs an id, a node name and the hash of its secret",
        ));
    }
    if !(1..=ttl_millis_max).contains(&create.ttl_millis) {
        return Err(invalid(
            "join_token.ttl",
            "The TTL of a join token must be between 1 ms and 7 days, or up to 365 days for a group",
        ));
    }
    let limit = evict_obsolete_tokens(change, now);
    if change.state.join_tokens.len() >= limit {
        return Err(conflict(
            "join_token.too_many",
            format!("{limit} join tokens exist; revoke some, or wait until they have expired"),
        ));
    }
    let key = keys::name(&create.id);
    if change.state.join_tokens.contains_key(&key) {
        return Err(conflict(
            "join_token.exists",
            format!("join token {:?} already exists", create.id),
        ));
    }
    let token = v1::JoinToken {
        id: create.id.clone(),
        secret_hash: create.secret_hash.clone(),
        node: create.node.clone(),
        services: create.services.clone(),
        gateways: create.gateways.clone(),
        read_namespaces: create.read_namespaces.clone(),
        docker_host: create.docker_host,
        namespaces: create.namespaces.clone(),
        group: create.group.clone(),
        created_millis: now.get(),
        expires_millis: now.get().saturating_add(create.ttl_millis),
        create_index: change.index,
        modify_index: change.index,
        ..v1::JoinToken::default()
    };
    change.state.join_tokens.insert(token);
    change.bump_table(TableTopic::Operator);
    Ok(unit())
}

fn redeem_token(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    redeem: &v1::JoinTokenRedeem,
) -> CatalogCommandResult {
    let Some(token) = change.state.join_token(&redeem.secret_hash).cloned() else {
        return Err(not_found(
            "join_token.unknown",
            "this join token is not known here: it was revoked, expired more than a day ago, was lost with the servers' data, or belongs to another cluster; create a new token with `weft join-token create`",
        ));
    };
    if token.group.is_none() && !token.node.eq_ignore_ascii_case(&redeem.node) {
        return Err(conflict(
            "join_token.node",
            format!(
                "this join token is for node {:?}, not for {:?}",
                token.node, redeem.node
            ),
        ));
    }
    if now.get() >= token.expires_millis {
        return Err(conflict(
            "join_token.expired",
            "this join token has expired; create a new token with `weft join-token create`",
        ));
    }
    let used = match &token.group {
        Some(group) => use_for_group(change, now, &token, group, redeem)?,
        None => use_for_node(change, now, &token, redeem)?,
    };
    if let Some(credentials) = &redeem.credentials {
        machine::admit(change, now, &token, redeem, credentials)?;
    }
    if let Some(mut used) = used {
        used.modify_index = change.index;
        change.state.join_tokens.insert(used);
        super::revoke::admit_successor(change, &redeem.node, &redeem.used_by);
        change.bump_table(TableTopic::Operator);
    }
    Ok(unit())
}

/// Redeems a single-node token. Returns the updated token, or `None` if the request is a retry from the same machine.
fn use_for_node(
    change: &StateChange<'_>,
    now: UnixMillis,
    token: &v1::JoinToken,
    redeem: &v1::JoinTokenRedeem,
) -> Result<Option<v1::JoinToken>, v1::Refusal> {
    if token.used_millis == 0 {
        return Ok(Some(v1::JoinToken {
            used_millis: now.get().max(1),
            used_by: redeem.used_by.clone(),
            ..token.clone()
        }));
    }
    if token.used_by != redeem.used_by {
        return Err(conflict(
            "join_token.used",
            "this join token was already used with another key: create a new token with `weft join-token create`, and find out who used this one",
        ));
    }
    if change
        .state
        .machine(&redeem.node)
        .is_some_and(|record| record.withdrawn_millis > token.used_millis)
    {
        return Err(conflict(
            "join_token.used",
            "this join token was already used, and the machine's permissions have changed since: create a new token with `weft join-token create`",
        ));
    }
    Ok(None)
}

/// Redeems a group token. Returns the updated token, or `None` if the request is a retry from the same machine.
fn use_for_group(
    change: &StateChange<'_>,
    now: UnixMillis,
    token: &v1::JoinToken,
    group: &v1::JoinGroup,
    redeem: &v1::JoinTokenRedeem,
) -> Result<Option<v1::JoinToken>, v1::Refusal> {
    let node = &redeem.node;
    let prefix = &group.node_prefix;
    if redeem.credentials.is_none() {
        return Err(conflict(
            "join.later",
            "this server has not seen the end of the upgrade yet",
        ));
    }
    if !keys::fold(node).starts_with(&*keys::fold(prefix)) {
        let text = format!(
            "this join token is for nodes whose names begin with {prefix:?}, not for {node:?}: set node_name"
        );
        return Err(conflict("join_token.node", text));
    }
    // Reject tokens created before the revocation, because they may still be stored on the revoked machine.
    let predates = |revocation: &v1::RevokedNode| {
        change.state.cluster_version() < CREDENTIALS_MIN_VERSION
            || token.created_millis <= revocation.revoked_millis
    };
    if change.state.revocation(node).is_some_and(predates) {
        let text = format!(
            "the machine {node:?} was revoked, and this join token for a group cannot admit that name: create a new token for the group, or use `{}`",
            ShellCommand::new("weft join-token create").flag("node", node)
        );
        return Err(conflict("join.revoked", text));
    }
    // Accept a retry only from a machine that has not started yet. Once a machine is a member, anyone can learn its
    // public key.
    let joining = change
        .state
        .machine(node)
        .filter(|record| record.joining_since_millis != 0);
    let identity = joining.and_then(|record| {
        record
            .identities
            .last()
            .filter(|last| last.granted_millis > record.withdrawn_millis)
    });
    if identity
        .is_some_and(|last| last.key_hash == redeem.used_by && last.join_token_id == token.id)
    {
        return Ok(None);
    }
    if token.uses >= group.uses_max {
        let text = format!(
            "this join token has reached its limit of {} uses; create a new token with `weft join-token create`",
            group.uses_max
        );
        return Err(conflict("join_token.used", text));
    }
    if let Some(holder) = machine::name_holder(change.state, now, node) {
        let text = format!(
            "the name {node:?} belongs to {holder}: set another node_name, or retry when the name is free"
        );
        return Err(conflict("join_token.name_taken", text));
    }
    let uses = token.uses + 1;
    Ok(Some(v1::JoinToken {
        uses,
        used_millis: if uses == group.uses_max {
            now.get().max(1)
        } else {
            0
        },
        ..token.clone()
    }))
}

fn revoke_token(change: &mut StateChange<'_>, id: &str) -> CatalogCommandResult {
    if change.state.join_tokens.remove(id).is_none() {
        return Err(not_found(
            "join_token.unknown",
            format!("there is no join token {id:?}"),
        ));
    }
    change.bump_table(TableTopic::Operator);
    Ok(unit())
}

/// Evicts obsolete join tokens and returns the token limit for the current cluster version.
fn evict_obsolete_tokens(change: &mut StateChange<'_>, now: UnixMillis) -> usize {
    if change.state.cluster_version() < MACHINES_MIN_VERSION {
        remove_expired_tokens(change, now);
        return VERSION_5_TOKENS_MAX;
    }
    let tokens = &mut change.state.join_tokens;
    let oldest = tokens.expired_or_used_up(now, 0).next();
    if let Some(id) = oldest.filter(|_| tokens.len() >= JOIN_TOKENS_MAX) {
        tokens.remove(&id);
    }
    JOIN_TOKENS_MAX
}

/// Removes tokens that expired more than a day ago.
fn remove_expired_tokens(change: &mut StateChange<'_>, now: UnixMillis) {
    let tokens = change.state.join_tokens.iter();
    let old: Vec<_> = tokens
        .filter(|(_, token)| {
            token
                .expires_millis
                .saturating_add(JoinTokenTable::RETENTION_MILLIS)
                <= now.get()
        })
        .map(|(key, _)| key.clone())
        .collect();
    for key in old {
        change.state.join_tokens.remove(&key);
    }
}

/// Restores the group tokens in an archive that are still usable. Single-node tokens are never restored, because they
/// may have been used since the archive was saved.
pub(super) fn restore_group_tokens(
    tokens: &mut JoinTokenTable,
    archived: &JoinTokenTable,
    now: UnixMillis,
) {
    for token in archived.values() {
        let is_usable =
            token.group.is_some() && token.used_millis == 0 && now.get() < token.expires_millis;
        if is_usable
            && tokens.len() < JOIN_TOKENS_MAX
            && !tokens.contains_key(&*keys::fold(&token.id))
        {
            tokens.insert(v1::JoinToken::clone(token));
        }
    }
}
