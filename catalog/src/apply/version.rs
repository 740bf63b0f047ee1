//! The cluster version that each command requires.
//!
//! A server halts on a command that it does not support, so a command is only proposed once every server can apply it.
//! The leader raises the cluster version when an upgrade is finalized.

use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::acl::has_glob_rules;
use crate::acl::identity::{
    DOCKER_HOST_TEMPLATE, NAMESPACE_READ_TEMPLATE, NAMESPACE_WRITE_TEMPLATE,
    READ_ALL_NAMESPACES_TEMPLATE,
};
use crate::config_entry::Kind;
use crate::config_entry::api_gateway::HttpRoute;
use crate::config_entry::intentions::has_permissions_of_version_7;
use crate::config_entry::namespaces::STORED_NAMESPACE;
use crate::machine::MACHINES_MIN_VERSION;
use crate::refusal::conflict;
use crate::revocation::CREDENTIALS_MIN_VERSION;
use crate::state::history::KEY_FEATURES_MIN_VERSION;

/// Hint appended to every error that is caused by a cluster version that is too low.
pub const FINALIZE_HINT: &str = "upgrade all servers, then run `weft operator upgrade finalize`";

/// Minimum cluster version that supports the cluster CA record.
pub(super) const CLUSTER_CA_MIN_VERSION: u32 = 6;

/// Returns `true` if this entry only advances cluster time instead of announcing a new leader. Such an entry has no
/// Raft id. It covers a period that no server has measured, so active deadlines are extended by the same amount. In
/// version 1, every `LeaderStart` has an id, and lock-delays could expire early.
pub(crate) const fn only_advances_time(start: &v1::LeaderStart) -> bool {
    start.raft_id.is_empty()
}

/// Returns `true` if this is a registration from the leader for a machine that replaces `known`. The new node's modify
/// index is the last catalog index that belongs to the old machine. In version 1, the old node is deregistered first
/// instead.
pub(crate) fn replaces_node(
    cluster_version: u32,
    command: &v1::Register,
    known: &v1::Node,
) -> bool {
    let as_of = |node: &v1::Node| {
        !node.id.eq_ignore_ascii_case(&known.id) && node.modify_index >= known.modify_index
    };
    cluster_version >= NODE_REPLACEMENT_MIN_VERSION
        && !command.skip_node_update
        && !known.id.is_empty()
        && command.node.as_ref().is_some_and(as_of)
}

/// Minimum cluster version in which `SkipNodeUpdate` can create a node without an address. Older servers reject such a
/// registration.
pub(super) const NODE_WITHOUT_ADDRESS_MIN_VERSION: u32 = 5;

/// Minimum cluster version that supports `acme-certificate` config entries. Older servers reject this kind, so their
/// state would diverge.
const ACME_MIN_VERSION: u32 = 4;

/// Minimum cluster version in which the state of an `acme-certificate` records the requested profile.
pub const ACME_PROFILE_MIN_VERSION: u32 = 7;

fn records_acme_profile(command: &v1::AcmeCommand) -> bool {
    command.wanted.iter().any(|state| {
        state.order.iter().any(|order| order.profile.is_some())
            || state
                .certificate
                .iter()
                .any(|issued| issued.profile.is_some())
    })
}

/// Minimum cluster version in which the leader can replace a node with a single registration of the new machine.
pub const NODE_REPLACEMENT_MIN_VERSION: u32 = 2;

/// Minimum cluster version that supports ACLs. Older servers also cannot read ACL rows in a snapshot.
pub const ACL_MIN_VERSION: u32 = 3;

/// Minimum cluster version that supports `canary` config entries. Older servers reject this kind.
pub const CANARY_MIN_VERSION: u32 = 4;

fn is_canary(command: &v1::ConfigEntryCommand) -> bool {
    let entry = command.entry.as_ref();
    entry.is_some_and(|entry| entry.kind == Kind::Canary.as_str())
}

/// Minimum cluster version in which private keys in config entries are encrypted. Older servers cannot decrypt them.
pub const SEALED_KEYS_MIN_VERSION: u32 = 4;

/// Minimum cluster version that supports cluster peering. Older servers also cannot read peering rows in a snapshot.
pub const PEERING_MIN_VERSION: u32 = 4;

/// Minimum cluster version that supports revoking machines.
pub const REVOCATION_MIN_VERSION: u32 = 5;

/// Minimum cluster version in which the CA row references the recovery key, and a restore can replace the CA.
pub const RECOVERY_KEY_MIN_VERSION: u32 = 5;

/// Minimum cluster version that supports storing token secrets and marking tokens as copies.
pub const TOKEN_SECRETS_MIN_VERSION: u32 = 5;

fn has_token_fields_of_version_5(command: &v1::AclCommand) -> bool {
    match &command.op {
        Some(v1::acl_command::Op::SecretsKey(_)) => true,
        Some(v1::acl_command::Op::TokenSet(token)) => {
            token.copied || !token.sealed_secret.is_empty()
        }
        _ => false,
    }
}

fn sets_recovery_key(command: &v1::MeshCaCommand) -> bool {
    command
        .wanted
        .as_ref()
        .is_some_and(|wanted| !wanted.recovery_key.is_empty())
}

fn needs_machine_records(command: &v1::JoinTokenCommand) -> bool {
    match &command.op {
        Some(v1::join_token_command::Op::Create(create)) => create.group.is_some(),
        Some(v1::join_token_command::Op::Redeem(redeem)) => redeem.credentials.is_some(),
        _ => false,
    }
}

fn lists_services(command: &v1::JoinTokenCommand) -> bool {
    matches!(&command.op, Some(v1::join_token_command::Op::Create(create)) if !create.services.is_empty() || !create.gateways.is_empty())
}

const TEMPLATES_OF_VERSION_7: [&str; 4] = [
    NAMESPACE_READ_TEMPLATE,
    NAMESPACE_WRITE_TEMPLATE,
    READ_ALL_NAMESPACES_TEMPLATE,
    DOCKER_HOST_TEMPLATE,
];

fn has_fields_of_version_7(command: &Command) -> bool {
    use v1::machine_command::Op;
    let names_namespaces = |allowed: &Option<v1::MachineServices>| {
        allowed.as_ref().is_some_and(|allowed| {
            allowed.docker_host
                || !allowed.read_namespaces.is_empty()
                || !allowed.namespaces.is_empty()
        })
    };
    match command {
        Command::Acl(v1::AclCommand {
            op: Some(v1::acl_command::Op::TokenSet(token)),
            ..
        }) => token
            .templated_policies
            .iter()
            .any(|policy| TEMPLATES_OF_VERSION_7.contains(&policy.template_name.as_str())),
        Command::Acl(v1::AclCommand {
            op: Some(v1::acl_command::Op::PolicySet(policy)),
            ..
        }) => has_glob_rules(&policy.parsed),
        Command::PreparedQuery(command) => command.query.iter().any(|query| query.merge.is_some()),
        Command::Namespace(command) => command.namespace.iter().any(|row| !row.hosts.is_empty()),
        Command::ConfigEntry(command) => is_entry_of_version_7(command),
        Command::ConfigEntries(batch) => batch.changes.iter().any(is_entry_of_version_7),
        Command::RevokeNode(revoke) => !revoke.datacenter.is_empty(),
        Command::RestoreCommit(commit) => !commit.datacenter.is_empty(),
        Command::JoinToken(v1::JoinTokenCommand {
            op: Some(v1::join_token_command::Op::Create(create)),
        }) => {
            create.docker_host
                || !create.read_namespaces.is_empty()
                || !create.namespaces.is_empty()
        }
        Command::Machine(v1::MachineCommand { op: Some(op) }) => match op {
            Op::LeafIssued(_) | Op::CutOff(_) => true,
            Op::ChangeServices(change) => {
                names_namespaces(&change.add) || names_namespaces(&change.remove)
            }
            Op::Renew(renew) => renew
                .grant
                .as_ref()
                .is_some_and(|grant| grant.joined_millis != 0 || names_namespaces(&grant.allowed)),
            Op::Cleanup(_) => false,
        },
        _ => false,
    }
}

/// Returns `true` if the command involves the TTL or the history of a key.
fn uses_key_features(command: &Command) -> bool {
    let is_policy = |command: &v1::ConfigEntryCommand| {
        let entry = command.entry.as_ref();
        entry.is_some_and(|entry| entry.kind == Kind::KeyHistory.as_str())
    };
    match command {
        Command::Kv(command) => command.uses_ttl() || command.purge,
        Command::Txn(txn) => txn
            .key_commands()
            .any(|command| command.uses_ttl() || command.purge),
        Command::ConfigEntry(command) => is_policy(command),
        Command::ConfigEntries(batch) => batch.changes.iter().any(is_policy),
        _ => false,
    }
}

/// Returns the minimum cluster version in which `command` may be proposed. The match deliberately has no wildcard arm,
/// so that a new command does not compile until it is assigned a version.
#[must_use]
pub fn required_cluster_version(command: &Command) -> u32 {
    match command {
        Command::LeaderStart(start) if only_advances_time(start) => 2,
        _ if has_fields_of_version_7(command) => CREDENTIALS_MIN_VERSION,
        Command::KvExpire(_) => KEY_FEATURES_MIN_VERSION,
        _ if uses_key_features(command) => KEY_FEATURES_MIN_VERSION,
        _ if uses_namespaces(command) => 6,
        Command::ConfigEntry(command) if sets_client_networks(command) => 6,
        Command::ConfigEntries(batch) if batch.changes.iter().any(sets_client_networks) => 6,
        Command::ConfigEntry(command) if is_canary(command) => CANARY_MIN_VERSION,
        Command::ConfigEntry(command) if sets_acme_profile(command) => 5,
        Command::ConfigEntry(command) if is_acme_entry(command) => ACME_MIN_VERSION,
        Command::RestoreCommit(commit) if commit.takes_ca => RECOVERY_KEY_MIN_VERSION,
        Command::MeshCa(command) if uses_vault(command) => CA_PROVIDERS_MIN_VERSION,
        Command::MeshCa(command) if sets_recovery_key(command) => RECOVERY_KEY_MIN_VERSION,
        Command::Acl(command) if has_token_fields_of_version_5(command) => {
            TOKEN_SECRETS_MIN_VERSION
        }
        Command::PreparedQuery(command)
            if command.query.iter().any(|query| !query.peer.is_empty()) =>
        {
            6
        }
        Command::RevokeNode(_) => REVOCATION_MIN_VERSION,
        Command::Intention(_) | Command::ConfigEntries(_) => 5,
        Command::JoinToken(command) if needs_machine_records(command) => MACHINES_MIN_VERSION,
        Command::Machine(_) => MACHINES_MIN_VERSION,
        Command::JoinToken(command) if lists_services(command) => 5,
        Command::MeshCa(command) if has_intermediate(command) => INTERMEDIATE_MIN_VERSION,
        Command::Register(_)
        | Command::Deregister(_)
        | Command::Kv(_)
        | Command::SessionCreate(_)
        | Command::SessionDestroy(_)
        | Command::SessionRenew(_)
        | Command::SessionExpire(_)
        | Command::Txn(_)
        | Command::TombstoneReap(_)
        | Command::ClusterVersion(_)
        | Command::RestoreBegin(_)
        | Command::RestoreChunk(_)
        | Command::RestoreCommit(_)
        | Command::RestoreAbort(_)
        | Command::LeaderStart(_)
        | Command::StateHash(_)
        | Command::ServerKey(_)
        | Command::Autopilot(_)
        | Command::ConfigEntry(_)
        | Command::PreparedQuery(_)
        | Command::Coordinates(_)
        | Command::JoinToken(_)
        | Command::MeshCa(_) => 1,
        Command::Acl(_) => ACL_MIN_VERSION,
        Command::Acme(command) if records_acme_profile(command) => ACME_PROFILE_MIN_VERSION,
        Command::Acme(_) => ACME_MIN_VERSION,
        Command::Peering(v1::PeeringCommand {
            change: Some(v1::peering_command::Change::Import(import)),
            ..
        }) if !import.changes.is_empty() => crate::peering::INSTANCE_CHANGES_MIN_VERSION,
        Command::Peering(_) => PEERING_MIN_VERSION,
        Command::ClusterCa(_) => CLUSTER_CA_MIN_VERSION,
        Command::Migration(_) | Command::Namespace(_) => 6,
    }
}

/// Returns an error if `command` requires a higher version than `cluster_version`, or `None` if the command is
/// supported.
#[must_use]
pub fn version_refusal(cluster_version: u32, command: &Command) -> Option<v1::Refusal> {
    let required = required_cluster_version(command);
    (required > cluster_version.max(1)).then(|| {
        let text = format!(
            "this change needs cluster version {required}, and the cluster is at \
             {cluster_version}: {FINALIZE_HINT}"
        );
        conflict("upgrade.not_ready", text)
    })
}

/// Minimum cluster version in which the mesh CA can use Vault, or a key type other than P-256.
pub const CA_PROVIDERS_MIN_VERSION: u32 = 5;

fn uses_vault(command: &v1::MeshCaCommand) -> bool {
    command.wanted.iter().any(|wanted| {
        let mut roots = wanted.roots.iter();
        wanted.provider == "vault" || roots.any(|root| !root.published_intermediates.is_empty())
    })
}

/// Minimum cluster version in which the mesh CA can be an intermediate signed by the primary datacenter's root.
const INTERMEDIATE_MIN_VERSION: u32 = 4;

fn has_intermediate(command: &v1::MeshCaCommand) -> bool {
    let mut roots = command.wanted.iter().flat_map(|wanted| &wanted.roots);
    roots.any(|root| !root.intermediate.is_empty())
}

/// Returns `true` if the command uses namespaces, which an older server would store differently. Service instances need
/// no check, because their namespace must already exist.
fn uses_namespaces(command: &Command) -> bool {
    let has_namespace = |command: &v1::ConfigEntryCommand| {
        let mut entries = command.entry.iter();
        entries.any(|entry| references_namespace(&entry.json))
    };
    match command {
        Command::ConfigEntry(command) => has_namespace(command),
        Command::ConfigEntries(batch) => batch.changes.iter().any(has_namespace),
        Command::Intention(command) => matches!(
            &command.change,
            Some(v1::intention_command::Change::Put(json)) if references_namespace(json)
        ),
        Command::Acl(v1::AclCommand {
            op: Some(v1::acl_command::Op::PolicySet(policy)),
            ..
        }) => has_namespace_rules(policy),
        _ => false,
    }
}

/// Returns `true` if the stored JSON of a config entry specifies a namespace or contains a `namespace/*` wildcard.
fn references_namespace(json: &str) -> bool {
    let mut names = json.split("\"Name\":\"").skip(1);
    json.contains(&format!("\"{STORED_NAMESPACE}\":"))
        || names.any(|rest| {
            rest.split('"')
                .next()
                .is_some_and(|name| name.ends_with("/*"))
        })
}

pub(super) fn has_namespace_rules(policy: &v1::AclPolicy) -> bool {
    let mut rules = policy.parsed.iter();
    rules.any(|rule| rule.resource() == v1::AclRuleResource::NamespacedService)
}

fn is_entry_of_version_7(command: &v1::ConfigEntryCommand) -> bool {
    sets_unauthenticated_sources(command)
        || sets_extended_permissions(command)
        || sets_route_fields_of_version_7(command)
}

/// Gateways of older versions would send all connections of a `tcp-route` to the first service, and would ignore the
/// newer filters of an `http-route`.
fn sets_route_fields_of_version_7(command: &v1::ConfigEntryCommand) -> bool {
    command.entry.iter().any(|entry| match entry.kind.as_str() {
        "tcp-route" => entry.json.contains("\"Weight\":"),
        "http-route" => {
            HttpRoute::from_json(&entry.json).is_ok_and(|route| route.has_fields_of_version_7())
        }
        _ => false,
    })
}

/// Older servers would delete such an entry together with its last authenticated source.
fn sets_unauthenticated_sources(command: &v1::ConfigEntryCommand) -> bool {
    let mut entries = command.entry.iter();
    entries.any(|entry| entry.json.contains("\"UnauthenticatedSources\":["))
}

/// Older servers would reject every later change of an intention in such an entry.
fn sets_extended_permissions(command: &v1::ConfigEntryCommand) -> bool {
    command.entry.iter().any(|entry| {
        entry.json.contains("\"AllowMissing\":true")
            || entry.json.contains("\"AnyValue\":true")
            || entry.kind == Kind::ServiceIntentions.as_str()
                && has_permissions_of_version_7(&entry.json)
    })
}

fn sets_client_networks(command: &v1::ConfigEntryCommand) -> bool {
    command
        .entry
        .iter()
        .any(|entry| entry.json.contains("\"AllowedClientNetworks\":["))
}

fn sets_acme_profile(command: &v1::ConfigEntryCommand) -> bool {
    is_acme_entry(command)
        && command
            .entry
            .iter()
            .any(|entry| entry.json.contains("\"Profile\":"))
}

fn is_acme_entry(command: &v1::ConfigEntryCommand) -> bool {
    let entry = command.entry.as_ref();
    entry.is_some_and(|entry| entry.kind == Kind::AcmeCertificate.as_str())
}
