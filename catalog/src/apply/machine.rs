//! Updates machine records when machines join, depart and return (ADR 69).
//!
//! A machine's record and its ACL token are always updated together. A token is never restored from a grant that was
//! issued before the token was last modified or deleted.

use std::sync::Arc;

use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, machine_command::Op};

use super::acl::ACL_TOKENS_MAX;
use super::namespace_grant;
use super::register::SERF_HEALTH;
use crate::keys::{self, NamePairRef};
use crate::machine::{
    self, CLEANUP_BATCH_MAX, CleanupStep, MACHINE_RECORDS_MAX, MACHINE_SERVICES_MAX,
    MACHINES_MIN_VERSION,
};
use crate::refusal::{CatalogCommandResult, conflict, invalid, not_found, unit};
use crate::revocation::{self, CREDENTIALS_MIN_VERSION};
use crate::rows::StateChange;
use crate::state::{CatalogState, JoinTokenTable};
use crate::topics::TableTopic;

/// Duration for which a node name is reserved for a machine that was admitted but is not yet a member.
const RESERVATION_MILLIS: u64 = 2 * 60_000;
/// Maximum number of valid identities per node name. Older identities remain valid because an agent that rejoins may
/// still have registrations that use its previous token.
const IDENTITIES_MAX: usize = 3;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::MachineCommand,
) -> CatalogCommandResult {
    match &command.op {
        Some(Op::Renew(command)) => renew(change, now, command)?,
        Some(Op::ChangeServices(command)) => change_services(change, now, command)?,
        Some(Op::Cleanup(command)) => clean_up(change, now, command),
        Some(Op::LeafIssued(command)) => super::revoke::record_leaf(change, command)?,
        Some(Op::CutOff(command)) => super::revoke::set_cut_off(change, command),
        None => {
            return Err(invalid(
                "join_token.verb",
                "The command has no machine operation",
            ));
        }
    }
    Ok(unit())
}

/// Returns a description of the current holder of a node name, which blocks a group token from claiming the name.
/// Returns `None` if the name is free or its machine has failed.
pub(super) fn name_holder(
    state: &CatalogState,
    now: UnixMillis,
    node: &str,
) -> Option<&'static str> {
    let joining_since = state
        .machine(node)
        .map_or(0, |record| record.joining_since_millis);
    if joining_since != 0 && now.get() < joining_since.saturating_add(RESERVATION_MILLIS) {
        return Some("a machine that is joining");
    }
    state.nodes.get(&*keys::fold(node))?;
    match gossip_status(state, node) {
        _ if is_server(state, node) => Some("a server"),
        Some("critical") => None,
        Some(_) => Some("a running machine"),
        None => Some("a node without an agent"),
    }
}

fn gossip_status<'a>(state: &'a CatalogState, node: &str) -> Option<&'a str> {
    let check = state
        .checks
        .get(&NamePairRef(&keys::fold(node), SERF_HEALTH))?;
    Some(&check.status)
}

fn is_server(state: &CatalogState, node: &str) -> bool {
    state
        .services
        .contains_key(&NamePairRef(&keys::fold(node), "consul"))
}

/// Records the machine that redeems `token`, and creates its ACL token.
pub(super) fn admit(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    token: &v1::JoinToken,
    redeem: &v1::JoinTokenRedeem,
    credentials: &v1::MachineCredentials,
) -> Result<(), v1::Refusal> {
    let is_group = token.group.is_some();
    let mut record = record_of(change.state, &redeem.node);
    let mut identity = v1::MachineIdentity {
        key_hash: redeem.used_by.clone(),
        join_token_id: token.id.clone(),
        ..v1::MachineIdentity::default()
    };
    if change.state.cluster_version() >= CREDENTIALS_MIN_VERSION {
        let revocation = change.state.revocation(&redeem.node);
        let revoked_millis = revocation.map_or(0, |row| row.revoked_millis);
        identity.joined_millis = now.get().max(revoked_millis.saturating_add(1));
    }
    let repeated = record.identities.iter().position(|known| {
        known.accessor_id == token.id
            || (known.join_token_id == token.id && known.key_hash == redeem.used_by)
    });
    if !credentials.token_hash.is_empty() {
        // On a retry, reuse the accessor id so that the new ACL token replaces the token from the first attempt.
        identity.accessor_id = match repeated.map(|at| &record.identities[at].accessor_id) {
            Some(first) if !first.is_empty() => first.clone(),
            _ if is_group => redeem.accessor_id.clone(),
            _ => token.id.clone(),
        };
        for namespace in &token.namespaces {
            namespace_grant::check_room(change.state, namespace, &redeem.node)?;
        }
        let allowed = machine::granted_services(token);
        create_token(
            change,
            &redeem.node,
            &identity.accessor_id,
            credentials,
            &allowed,
        )?;
        let host = v1::NamespaceHost {
            node: redeem.node.clone(),
            accessor_id: identity.accessor_id.clone(),
        };
        for namespace in &token.namespaces {
            namespace_grant::add_host(change, namespace, &host);
        }
    }
    if let Some(at) = repeated {
        record.identities.remove(at);
    }
    if is_group {
        retain_newest_identities(change, &mut record, 0);
    }
    if is_group || !record.owner_key.is_empty() {
        record.owner_key = redeem.used_by.clone();
    }
    record.joining_since_millis = now.get().max(1);
    store_with_new_identity(change, record, identity, credentials);
    Ok(())
}

fn renew(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::MachineRenew,
) -> Result<(), v1::Refusal> {
    let state = &*change.state;
    let node = &command.node;
    let credentials = command.credentials.clone().unwrap_or_default();
    let joined_millis = command.grant.as_ref().map_or(0, revocation::joined_millis);
    let is_successor = state.is_unrecorded_successor(node, joined_millis);
    if state
        .certificate_refusal(node, &command.key_hash, joined_millis)
        .is_some()
        || is_server(state, node)
    {
        return Err(conflict(
            "join.revoked",
            format!("the machine {node:?} was revoked or replaced"),
        ));
    }
    let mut record = record_of(state, node);
    let known = record.identities.iter().rposition(|identity| {
        let has_secret = |token: &v1::AclToken| token.secret_hash == credentials.token_hash;
        identity.key_hash == command.key_hash
            || (identity.key_hash.is_empty() && state.token_of(identity).is_some_and(has_secret))
    });
    let grant = command
        .grant
        .as_ref()
        .filter(|grant| state.is_valid_grant(&record, grant));
    let mut identity = match (known, grant) {
        (Some(at), _) => record.identities.remove(at),
        (None, Some(grant))
            if record.identities.is_empty()
                && !state
                    .acl
                    .tokens
                    .contains_key(&*keys::fold(&grant.accessor_id)) =>
        {
            record.owner_key = command.key_hash.clone();
            v1::MachineIdentity {
                accessor_id: grant.accessor_id.clone(),
                joined_millis: grant.joined_millis,
                ..v1::MachineIdentity::default()
            }
        }
        (None, _) => {
            let text = format!(
                "the ACL token of {node:?} was deleted, another machine has its name, or it was away for too long"
            );
            return Err(conflict("join.agent_token", text));
        }
    };
    if record.identities.is_empty() && gossip_status(state, node) != Some("passing") {
        record.joining_since_millis = now.get().max(1);
        // The machine's public key may be known to others by now, so its original join request must not be replayable.
        identity.join_token_id.clear();
    }
    if let Some(allowed) = grant.and_then(|grant| grant.allowed.as_ref())
        && state.token_of(&identity).is_none()
        && !credentials.token_hash.is_empty()
    {
        create_token(change, node, &identity.accessor_id, &credentials, allowed)?;
    }
    identity.key_hash = command.key_hash.clone();
    if is_successor {
        super::revoke::admit_successor(change, node, &command.key_hash);
    }
    store_with_new_identity(change, record, identity, &credentials);
    Ok(())
}

fn record_of(state: &CatalogState, node: &str) -> v1::MachineRecord {
    state
        .machine(node)
        .cloned()
        .unwrap_or_else(|| v1::MachineRecord {
            node: node.to_owned(),
            ..v1::MachineRecord::default()
        })
}

fn create_token(
    change: &mut StateChange<'_>,
    node: &str,
    accessor_id: &str,
    credentials: &v1::MachineCredentials,
    allowed: &v1::MachineServices,
) -> Result<(), v1::Refusal> {
    let token = v1::AclToken {
        accessor_id: accessor_id.to_owned(),
        secret_hash: credentials.token_hash.clone(),
        created_millis: change.state.cluster_time().get(),
        create_index: change.index,
        ..machine::agent_token(node, &credentials.datacenter, allowed)
    };
    insert_token(change, token)
}

fn insert_token(change: &mut StateChange<'_>, mut token: v1::AclToken) -> Result<(), v1::Refusal> {
    let acl = &change.state.acl;
    if acl.tokens.len() >= ACL_TOKENS_MAX {
        return Err(conflict(
            "acl.limit",
            format!("there are {ACL_TOKENS_MAX} ACL tokens already: delete some"),
        ));
    }
    if acl.token_hashes.contains_key(&token.secret_hash) {
        return Err(conflict(
            "acl.token.exists",
            "Invalid Token: SecretID is already in use",
        ));
    }
    // Policies and roles may have been deleted while the token was suspended.
    token
        .policy_ids
        .retain(|id| acl.policies.contains_key(id.as_str()));
    token
        .role_ids
        .retain(|id| acl.roles.contains_key(id.as_str()));
    token.modify_index = change.index;
    change.put_acl_token(token);
    Ok(())
}

/// Appends `identity` to the record as its newest identity, issues a new grant for it, and stores the record.
fn store_with_new_identity(
    change: &mut StateChange<'_>,
    mut record: v1::MachineRecord,
    mut identity: v1::MachineIdentity,
    credentials: &v1::MachineCredentials,
) {
    retain_newest_identities(change, &mut record, IDENTITIES_MAX - 1);
    if change.state.grant_issuer.is_none() {
        change.state.grant_issuer = Some(Arc::new(v1::GrantIssuer {
            id: change.state.cluster_id().to_owned(),
            withdrawn_millis: 0,
        }));
    }
    identity.granted_millis = if credentials.uses_grants {
        // The grant must be timestamped after the last withdrawal, even if both happen in the same millisecond.
        change
            .state
            .cluster_time()
            .get()
            .max(record.withdrawn_millis.saturating_add(1))
    } else {
        0
    };
    record.identities.push(identity);
    store_as_present(change, record);
}

/// Removes all but the newest `count` identities and deletes their ACL tokens.
fn retain_newest_identities(
    change: &mut StateChange<'_>,
    record: &mut v1::MachineRecord,
    count: usize,
) {
    let excess = record.identities.len().saturating_sub(count);
    if excess > 0 {
        machine::withdraw_grants(record, change.state.cluster_time());
    }
    for identity in record.identities.drain(..excess) {
        change.drop_acl_token(&keys::name(&identity.accessor_id));
    }
}

/// Marks the machine as present, reactivates its suspended ACL tokens, and stores its record.
fn store_as_present(change: &mut StateChange<'_>, mut record: v1::MachineRecord) {
    record.absent_since_millis = 0;
    record.departed = false;
    for identity in &mut record.identities {
        // If the token table is full, the token remains suspended until the next renewal retries.
        identity.suspended_token.take_if(|token| {
            change
                .state
                .acl
                .tokens
                .contains_key(&*keys::fold(&token.accessor_id))
                || insert_token(change, token.clone()).is_ok()
        });
    }
    change.state.put_machine(record);
}

/// Records that a machine has become a member. This also reactivates the token of an agent that cannot request a
/// renewal itself.
pub(super) fn record_registration(change: &mut StateChange<'_>, command: &v1::Register) {
    let record = command
        .node
        .as_ref()
        .and_then(|node| change.state.machine(&node.name));
    if let Some(record) = record
        && (record.joining_since_millis != 0 || record.absent_since_millis != 0)
        && gossip_status(change.state, &record.node) == Some("passing")
    {
        let record = v1::MachineRecord {
            joining_since_millis: 0,
            ..record.clone()
        };
        store_as_present(change, record);
    }
}

/// Invalidates the grants and suspended tokens of a revoked machine. Undoing the revocation does not restore them.
pub(super) fn record_revocation(change: &mut StateChange<'_>, node: &str) {
    if change.state.cluster_version() >= MACHINES_MIN_VERSION {
        let mut record = record_of(change.state, node);
        machine::withdraw_grants(&mut record, change.state.cluster_time());
        record
            .identities
            .retain(|identity| identity.suspended_token.is_none());
        change.state.put_machine(record);
    }
}

pub(super) fn change_services(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::MachineServicesChange,
) -> Result<(), v1::Refusal> {
    let node = &command.node;
    let added = command.add.clone().unwrap_or_default();
    let removed = command.remove.clone().unwrap_or_default();
    let Some(mut newest) = change.state.machine_token(node).cloned() else {
        return Err(not_found(
            "machine.unknown",
            format!("no machine {node:?} has an ACL token from a join token"),
        ));
    };
    machine::remove_services(&mut newest, &removed);
    machine::add_services(&mut newest, &added);
    let allowed = machine::allowed_services(&newest);
    if machine::name_count(&allowed) > MACHINE_SERVICES_MAX
        && added != v1::MachineServices::default()
    {
        return Err(invalid(
            "join_token.service",
            format!("a machine runs at most {MACHINE_SERVICES_MAX} services and gateways"),
        ));
    }
    let mut record = record_of(change.state, node);
    let mut is_changed = false;
    for identity in &mut record.identities {
        let Some(before) = change.state.token_of(identity) else {
            continue;
        };
        // Remove permissions from all of the node's tokens, but add permissions only to the newest token.
        let mut token = before.clone();
        machine::remove_services(&mut token, &removed);
        if token.accessor_id == newest.accessor_id {
            machine::add_services(&mut token, &added);
        }
        if token == *before {
            continue;
        }
        is_changed = true;
        token.modify_index = change.index;
        if change
            .state
            .acl
            .tokens
            .contains_key(&*keys::fold(&token.accessor_id))
        {
            change.put_acl_token(token);
        } else {
            identity.suspended_token = Some(token);
        }
    }
    if is_changed {
        machine::withdraw_grants(&mut record, now);
        change.state.put_machine(record);
    }
    Ok(())
}

fn clean_up(change: &mut StateChange<'_>, now: UnixMillis, command: &v1::MachineCleanup) {
    let old = change
        .state
        .join_tokens
        .expired_or_used_up(now, JoinTokenTable::RETENTION_MILLIS);
    for id in old.take(CLEANUP_BATCH_MAX).collect::<Vec<_>>() {
        change.state.join_tokens.remove(&id);
        change.bump_table(TableTopic::Operator);
    }
    let expired = change.state.expired_leaf_holders(now).map(keys::name);
    for node in expired.take(CLEANUP_BATCH_MAX).collect::<Vec<_>>() {
        change.state.leaf_holders.remove(&node);
    }
    for node in &command.nodes {
        let Some(mut record) = change.state.machine(node).cloned() else {
            continue;
        };
        match change.state.cleanup_step(&record, now) {
            Some(CleanupStep::MarkPresent) => store_as_present(change, record),
            Some(CleanupStep::MarkAbsent) => {
                record.absent_since_millis = now.get().max(1);
                change.state.put_machine(record);
            }
            Some(CleanupStep::RemoveTokens) => remove_tokens(change, record),
            Some(CleanupStep::RemoveRecord) => remove_record(change.state, &record),
            None if record.departed && change.state.machines.len() > MACHINE_RECORDS_MAX => {
                remove_record(change.state, &record)
            }
            None => {}
        }
    }
}

/// Deletes the ACL tokens of a departed machine and saves them in its record as suspended tokens. Nothing is saved if
/// the machine has a single token that can be restored from a grant.
fn remove_tokens(change: &mut StateChange<'_>, mut record: v1::MachineRecord) {
    let has_grant =
        matches!(&record.identities[..], [only] if change.state.grant_of(&record, only).is_some());
    for identity in &mut record.identities {
        identity.suspended_token = change.state.token_of(identity).map(|token| v1::AclToken {
            sealed_secret: bytes::Bytes::new(),
            ..token.clone()
        });
        change.drop_acl_token(&keys::name(&identity.accessor_id));
    }
    if has_grant {
        record.identities.clear();
    }
    record.departed = true;
    change.state.put_machine(record);
}

/// Removes a machine record. The record's withdrawal time is applied cluster-wide so that its withdrawn grants remain
/// invalid, even though this may invalidate the grants of other machines.
fn remove_record(state: &mut CatalogState, record: &v1::MachineRecord) {
    state.machines.remove(&*keys::fold(&record.node));
    withdraw_all_grants(state, record.withdrawn_millis);
}

fn withdraw_all_grants(state: &mut CatalogState, up_to_millis: u64) {
    if let Some(issuer) = &mut state.grant_issuer
        && issuer.withdrawn_millis < up_to_millis
    {
        Arc::make_mut(issuer).withdrawn_millis = up_to_millis;
    }
}

/// Creates machine records for agent ACL tokens that predate [`MACHINES_MIN_VERSION`], so that these tokens are also
/// cleaned up.
pub(super) fn adopt_tokens(change: &mut StateChange<'_>) {
    if change.state.cluster_version() < MACHINES_MIN_VERSION {
        return;
    }
    let mut tokens: Vec<_> = change.state.acl.tokens.values().cloned().collect();
    tokens.sort_by_key(|token| std::cmp::Reverse(token.create_index));
    for token in tokens {
        let [node] = &token.node_identities[..] else {
            continue;
        };
        if !token.local
            || token.expires_millis != 0
            || token.description != machine::token_description(&node.node_name)
        {
            continue;
        }
        let mut record = record_of(change.state, &node.node_name);
        if record
            .identities
            .iter()
            .all(|known| known.accessor_id != token.accessor_id)
        {
            let identity = v1::MachineIdentity {
                accessor_id: token.accessor_id.clone(),
                ..v1::MachineIdentity::default()
            };
            record.identities.insert(0, identity);
        }
        record.departed = false;
        change.state.put_machine(record);
    }
}

/// Merges this cluster's machine records into a restored state, so that an older archive cannot make a withdrawn grant
/// valid again.
pub(super) fn merge_into_restored(ours: &CatalogState, restored: &mut CatalogState) {
    for record in ours.machines.values() {
        let mut record = v1::MachineRecord::clone(record);
        if let Some(archived) = restored.machine(&record.node) {
            record.withdrawn_millis = record.withdrawn_millis.max(archived.withdrawn_millis);
        }
        restored.put_machine(record);
    }
    if let Some(issuer) = &ours.grant_issuer {
        restored.grant_issuer.get_or_insert_with(|| issuer.clone());
        withdraw_all_grants(restored, issuer.withdrawn_millis);
    }
}

/// Sets the grant issuer to the archive's cluster id if the archive has no issuer. This happens if the archive was
/// saved before the first machine joined. Machines that joined later hold grants issued under that id.
pub(super) fn accept_later_grants(restored: &mut CatalogState) {
    if restored.grant_issuer.is_none() && !restored.cluster_id().is_empty() {
        restored.grant_issuer = Some(Arc::new(v1::GrantIssuer {
            id: restored.cluster_id().to_owned(),
            withdrawn_millis: 0,
        }));
    }
}
