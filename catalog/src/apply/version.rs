//! The cluster version that each command requires.
//!
//! Owns: the highest version that this build supports, and the version of each command. A server stops at a command
//! that it does not support, so a command is only proposed once every member can apply it.
//! Never: changes the version; the leader does, when an upgrade is finalized.

use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::acl::identity::NAMESPACE_READ_TEMPLATE;
use crate::config_entry::Kind;
use crate::config_entry::namespaces::STORED_NAMESPACE;
use crate::machine::MACHINES_MIN_VERSION;
use crate::refusal::conflict;
use crate::revocation::CREDENTIALS_MIN_VERSION;

/// Highest cluster version that this build supports.
///
/// Version 1 is the first release, with all commands that existed then. Version 2 adds leader starts that advance
/// cluster time, and registrations that replace a node. Version 3 adds access control. Version 4 adds canaries,
/// certificates of public authorities, sealed private keys in config entries, virtual addresses for services behind
/// terminating gateways, and peered clusters. Version 5 adds revoked machines, the recovery key, changes of single
/// intentions, and Vault as the CA. Version 6 adds the cluster's CA, prepared queries for a peer,
/// allowed client networks, migrations from Consul, namespaces, virtual addresses that services get back,
/// join tokens for groups, and records of machines. Version 7 adds the credentials in the record of a revoked machine,
/// records of leaf certificates, further namespaces in join tokens, and the profile of an ACME certificate.
/// To add a command: raise this number, and set the command's version in [`required_cluster_version`].
///
/// The same applies to a new field of a command or of a record in it. An older server would drop the field when it
/// decodes the entry, and its state would differ from the others'.
pub const CLUSTER_VERSION_MAX: u32 = 7;

/// The remedy in every refusal of what needs a higher cluster version.
pub const FINALIZE_HINT: &str = "upgrade all servers, then run `weft operator upgrade finalize`";

/// Lowest cluster version with a record of the cluster's CA.
pub(super) const CLUSTER_CA_MIN_VERSION: u32 = 6;

/// Whether this entry only advances cluster time, instead of announcing a new leader. It then has no Raft id, and
/// advances cluster time by a period that no server has counted; running deadlines move with it. In version 1 every
/// start has an id, and lock-delays could end early.
pub(crate) const fn only_advances_time(start: &v1::LeaderStart) -> bool {
    start.raft_id.is_empty()
}

/// Whether this registration comes from the leader, for a machine that replaces `known`. Its modify index is the
/// catalog index up to which everything belonged to the old machine. In version 1 the old node is deregistered first.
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

/// Lowest cluster version in which `SkipNodeUpdate` creates a node without an address. Servers of a lower version refuse that.
pub(super) const NODE_WITHOUT_ADDRESS_MIN_VERSION: u32 = 5;

/// Lowest cluster version with config entries of the kind `acme-certificate`. Servers of a lower version refuse the kind,
/// so that their state would differ.
const ACME_MIN_VERSION: u32 = 4;

/// Lowest cluster version in which the state of an `acme-certificate` records the profile that was ordered.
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

/// Lowest cluster version in which a leader may replace a node by registering its successor.
pub const NODE_REPLACEMENT_MIN_VERSION: u32 = 2;

/// Lowest cluster version with access control. Servers of a lower version cannot read ACL rows in a snapshot either.
pub const ACL_MIN_VERSION: u32 = 3;

/// Lowest cluster version with config entries of the kind `canary`, which older servers refuse.
pub const CANARY_MIN_VERSION: u32 = 4;

fn is_canary(command: &v1::ConfigEntryCommand) -> bool {
    let entry = command.entry.as_ref();
    entry.is_some_and(|entry| entry.kind == Kind::Canary.as_str())
}

/// Lowest cluster version in which private keys in config entries are sealed. Servers of a lower version cannot open them.
pub const SEALED_KEYS_MIN_VERSION: u32 = 4;

/// Lowest cluster version with peered clusters. Servers of a lower version cannot read their rows in a snapshot either.
pub const PEERING_MIN_VERSION: u32 = 4;

/// Lowest cluster version with revoked machines.
pub const REVOCATION_MIN_VERSION: u32 = 5;

/// Lowest cluster version in which the CA's row names the recovery key, and a restore can replace the CA.
pub const RECOVERY_KEY_MIN_VERSION: u32 = 5;

/// Lowest cluster version in which the secrets of tokens can be stored, and tokens can be marked as copies.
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

fn names_recovery_key(command: &v1::MeshCaCommand) -> bool {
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

fn names_services(command: &v1::JoinTokenCommand) -> bool {
    matches!(&command.op, Some(v1::join_token_command::Op::Create(create)) if !create.services.is_empty() || !create.gateways.is_empty())
}

fn has_fields_of_version_7(command: &Command) -> bool {
    use v1::machine_command::Op;
    let names_namespaces = |allowed: &Option<v1::MachineServices>| {
        allowed
            .as_ref()
            .is_some_and(|allowed| !allowed.read_namespaces.is_empty())
    };
    match command {
        Command::Acl(v1::AclCommand {
            op: Some(v1::acl_command::Op::TokenSet(token)),
            ..
        }) => token
            .templated_policies
            .iter()
            .any(|policy| policy.template_name == NAMESPACE_READ_TEMPLATE),
        Command::RevokeNode(revoke) => !revoke.datacenter.is_empty(),
        Command::RestoreCommit(commit) => !commit.datacenter.is_empty(),
        Command::JoinToken(v1::JoinTokenCommand {
            op: Some(v1::join_token_command::Op::Create(create)),
        }) => !create.read_namespaces.is_empty(),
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

/// Lowest cluster version in which `command` may be proposed. The match has no catch-all arm, so that a new command
/// does not compile until its version is set.
#[must_use]
pub fn required_cluster_version(command: &Command) -> u32 {
    match command {
        Command::LeaderStart(start) if only_advances_time(start) => 2,
        _ if has_fields_of_version_7(command) => CREDENTIALS_MIN_VERSION,
        _ if uses_namespaces(command) => 6,
        Command::ConfigEntry(command) if names_client_networks(command) => 6,
        Command::ConfigEntries(batch) if batch.changes.iter().any(names_client_networks) => 6,
        Command::ConfigEntry(command) if is_canary(command) => CANARY_MIN_VERSION,
        Command::ConfigEntry(command) if names_acme_profile(command) => 5,
        Command::ConfigEntry(command) if is_about_acme(command) => ACME_MIN_VERSION,
        Command::RestoreCommit(commit) if commit.takes_ca => RECOVERY_KEY_MIN_VERSION,
        Command::MeshCa(command) if uses_vault(command) => CA_PROVIDERS_MIN_VERSION,
        Command::MeshCa(command) if names_recovery_key(command) => RECOVERY_KEY_MIN_VERSION,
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
        Command::JoinToken(command) if names_services(command) => 5,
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

/// Why a cluster of this version cannot take the command; `None`: it can.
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

/// Lowest cluster version in which the mesh's CA can be Vault, or have another key than one on P-256.
pub const CA_PROVIDERS_MIN_VERSION: u32 = 5;

fn uses_vault(command: &v1::MeshCaCommand) -> bool {
    command.wanted.iter().any(|wanted| {
        let mut roots = wanted.roots.iter();
        wanted.provider == "vault" || roots.any(|root| !root.published_intermediates.is_empty())
    })
}

/// Lowest cluster version in which the mesh's CA can be an intermediate of the primary datacenter's root.
const INTERMEDIATE_MIN_VERSION: u32 = 4;

fn has_intermediate(command: &v1::MeshCaCommand) -> bool {
    let mut roots = command.wanted.iter().flat_map(|wanted| &wanted.roots);
    roots.any(|root| !root.intermediate.is_empty())
}

/// Whether an older server would store the command differently. Instances need no check: their namespace must exist.
fn uses_namespaces(command: &Command) -> bool {
    let has_namespace = |command: &v1::ConfigEntryCommand| {
        let mut entries = command.entry.iter();
        entries.any(|entry| names_namespace(&entry.json))
    };
    match command {
        Command::ConfigEntry(command) => has_namespace(command),
        Command::ConfigEntries(batch) => batch.changes.iter().any(has_namespace),
        Command::Intention(command) => matches!(
            &command.change,
            Some(v1::intention_command::Change::Put(json)) if names_namespace(json)
        ),
        Command::Acl(v1::AclCommand {
            op: Some(v1::acl_command::Op::PolicySet(policy)),
            ..
        }) => has_namespace_rules(policy),
        _ => false,
    }
}

/// Whether the stored form of a config entry is in a namespace, or names all services of one.
fn names_namespace(json: &str) -> bool {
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

fn names_client_networks(command: &v1::ConfigEntryCommand) -> bool {
    command
        .entry
        .iter()
        .any(|entry| entry.json.contains("\"AllowedClientNetworks\":["))
}

fn names_acme_profile(command: &v1::ConfigEntryCommand) -> bool {
    is_about_acme(command)
        && command
            .entry
            .iter()
            .any(|entry| entry.json.contains("\"Profile\":"))
}

fn is_about_acme(command: &v1::ConfigEntryCommand) -> bool {
    let entry = command.entry.as_ref();
    entry.is_some_and(|entry| entry.kind == Kind::AcmeCertificate.as_str())
}
