//! Finds the records that a command changed, with their content before and after the command.
//!
//! A command can affect records that it does not mention. For example, it may remove a node with all its services, or
//! replace one machine with another.
//!
//! This code runs while the log is applied, so it avoids copying records and formatting strings. KV entries, sessions,
//! prepared queries and coordinates are not tracked.

use std::borrow::Cow;
use std::sync::Arc;

use weft_proto::v1::acl_command::Op;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{self, txn_op};

use crate::apply::Catalog;
use crate::changed_records::change::{AclRecordChange, RecordAction, RecordChange};
use crate::config_entry::{Kind, ParsedConfigEntry};
use crate::keys::{self, NamePairRef};
use crate::state::{CatalogState, MESH_CA_KEY};

/// Captures the records that a command may change, before the command is applied.
#[derive(Debug)]
pub struct RecordProbe<'a>(ProbedRecords<'a>);

#[derive(Debug)]
enum ProbedRecords<'a> {
    /// Nodes, services and checks. [`Catalog`] records these changes while it applies the command.
    Rows,
    ConfigEntries(Vec<ProbedEntry<'a>>),
    MeshCa(Option<Arc<v1::MeshCa>>),
    Acl(Vec<AclRecordChange>),
    /// The ACL token of the machine with this node name.
    MachineToken(&'a str, RecordAction),
}

impl<'a> RecordProbe<'a> {
    /// Captures the records in `state` that `command` may change. Returns `None` if this kind of command does not
    /// change any tracked record. KV and session commands return `None` immediately.
    #[must_use]
    pub fn new(state: &CatalogState, command: &'a Command) -> Option<Self> {
        let records = match command {
            Command::Register(_) | Command::Deregister(_) => ProbedRecords::Rows,
            Command::Txn(command) if changes_rows(command) => ProbedRecords::Rows,
            Command::ConfigEntry(command) => {
                ProbedRecords::ConfigEntries(vec![ProbedEntry::of(state, command)?])
            }
            Command::ConfigEntries(batch) => ProbedRecords::ConfigEntries(
                batch
                    .changes
                    .iter()
                    .filter_map(|command| ProbedEntry::of(state, command))
                    .collect(),
            ),
            Command::Intention(command) => ProbedRecords::ConfigEntries(vec![ProbedEntry::new(
                state,
                Kind::ServiceIntentions,
                &command.destination,
            )]),
            Command::Namespace(command)
                if command.verb() == v1::NamespaceVerb::DeleteWithEntries =>
            {
                let namespace = &command.namespace.as_ref()?.name;
                ProbedRecords::ConfigEntries(ProbedEntry::all_in(state, namespace))
            }
            Command::MeshCa(_) => ProbedRecords::MeshCa(state.mesh_ca.get(MESH_CA_KEY).cloned()),
            Command::Acl(command) => ProbedRecords::Acl(acl_changes(state, command)),
            Command::JoinToken(v1::JoinTokenCommand {
                op: Some(v1::join_token_command::Op::Redeem(redeem)),
            }) => ProbedRecords::MachineToken(&redeem.node, RecordAction::Created),
            Command::Machine(v1::MachineCommand {
                op: Some(v1::machine_command::Op::ChangeServices(change)),
            }) => ProbedRecords::MachineToken(&change.node, RecordAction::Changed),
            _ => return None,
        };
        Some(Self(records))
    }

    /// Returns the changes that the command made. Must be called after the command is applied to `catalog`, and before
    /// the next command.
    #[must_use]
    pub fn changes(self, catalog: &mut Catalog) -> Vec<RecordChange> {
        if matches!(self.0, ProbedRecords::Rows) {
            return catalog.take_row_changes();
        }
        let state = catalog.state();
        match self.0 {
            ProbedRecords::Rows => Vec::new(),
            ProbedRecords::ConfigEntries(entries) => entries
                .into_iter()
                .filter_map(|entry| entry.change(state))
                .collect(),
            ProbedRecords::MeshCa(before) => {
                let after = state.mesh_ca.get(MESH_CA_KEY);
                ca_changes(before.as_deref(), after.map(|row| &**row))
            }
            // The ACL index only equals the current index if the command was accepted and changed an ACL table.
            ProbedRecords::Acl(changes) if state.acl_index() == state.index().get() => {
                changes.into_iter().map(RecordChange::Acl).collect()
            }
            ProbedRecords::Acl(_) => Vec::new(),
            ProbedRecords::MachineToken(node, action) => {
                let token = state
                    .machine_token(node)
                    .filter(|token| token.modify_index == state.index().get());
                Vec::from_iter(token.map(|token| {
                    RecordChange::Acl(AclRecordChange {
                        record: "token",
                        name: token.accessor_id.clone(),
                        description: token.description.clone(),
                        action,
                    })
                }))
            }
        }
    }
}

#[derive(Debug)]
struct ProbedEntry<'a> {
    kind: Kind,
    /// Name of the config entry, in lowercase.
    name: Cow<'a, str>,
    before: Option<Arc<ParsedConfigEntry>>,
}

impl<'a> ProbedEntry<'a> {
    fn new(state: &CatalogState, kind: Kind, name: &'a str) -> Self {
        let name = keys::fold(name);
        let before = config_entry(state, kind, &name).cloned();
        Self { kind, name, before }
    }

    fn of(state: &CatalogState, command: &'a v1::ConfigEntryCommand) -> Option<Self> {
        let entry = command.entry.as_ref()?;
        Some(Self::new(
            state,
            Kind::parse(&entry.kind).ok()?,
            &entry.name,
        ))
    }

    fn all_in(state: &CatalogState, namespace: &str) -> Vec<Self> {
        let entries = state.config.iter();
        let entries =
            entries.filter(|(_, entry)| entry.namespace().eq_ignore_ascii_case(namespace));
        let probed = entries.map(|(key, entry)| Self {
            kind: entry.kind,
            name: Cow::Owned(key.1.to_string()),
            before: Some(entry.clone()),
        });
        probed.collect()
    }

    fn change(self, state: &CatalogState) -> Option<RecordChange> {
        let before = self.before;
        let after = config_entry(state, self.kind, &self.name);
        let hashes = [before.as_ref(), after].map(|entry| entry.map(|entry| entry.hash()));
        // Compare content hashes too, because re-encrypting a private key for a different set of servers replaces the
        // row without changing its content.
        let is_same_content = hashes[0].is_some() && hashes[0] == hashes[1];
        let is_same = is_same_row(before.as_ref(), after) || is_same_content;
        (!is_same).then(|| RecordChange::ConfigEntry {
            before,
            after: after.cloned(),
        })
    }
}

/// Returns `true` if the transaction may change a node, service or check.
fn changes_rows(command: &v1::Txn) -> bool {
    let mut ops = command.ops.iter().filter_map(|op| op.op.as_ref());
    ops.any(|op| !matches!(op, txn_op::Op::Kv(_) | txn_op::Op::Session(_)))
}

fn config_entry<'a>(
    state: &'a CatalogState,
    kind: Kind,
    name: &str,
) -> Option<&'a Arc<ParsedConfigEntry>> {
    state.config.get(&NamePairRef(kind.as_str(), name))
}

/// Returns `true` if the row is unchanged. Rows are replaced rather than mutated, so comparing pointers is sufficient.
fn is_same_row<T>(before: Option<&Arc<T>>, after: Option<&Arc<T>>) -> bool {
    match (before, after) {
        (Some(before), Some(after)) => Arc::ptr_eq(before, after),
        (None, None) => true,
        _ => false,
    }
}

fn ca_changes(before: Option<&v1::MeshCa>, after: Option<&v1::MeshCa>) -> Vec<RecordChange> {
    let Some(after) = after else {
        return Vec::new();
    };
    let active = |row: &v1::MeshCa| {
        let root = row.roots.iter().find(|root| root.active);
        root.map(|root| root.id.clone()).unwrap_or_default()
    };
    let was = before.map(active).unwrap_or_default();
    let is = active(after);
    let mut changes = Vec::new();
    if was != is {
        changes.push(RecordChange::CaRoot {
            before: was,
            after: is,
        });
    }
    let is_known =
        |cut_off: &v1::MeshCutOff| before.is_some_and(|before| before.cut_offs.contains(cut_off));
    let new = after.cut_offs.iter().filter(|cut_off| !is_known(cut_off));
    changes.extend(new.map(|cut_off| RecordChange::CaCutOff {
        spiffe_id: cut_off.spiffe_id.clone(),
    }));
    changes
}

/// Returns the ACL changes that `command` requests. Tokens created by logins are omitted, because there may be
/// thousands per hour.
fn acl_changes(state: &CatalogState, command: &v1::AclCommand) -> Vec<AclRecordChange> {
    let acl = &*state.acl;
    let set = if command.update {
        RecordAction::Changed
    } else {
        RecordAction::Created
    };
    let change = |record, name: &str, action| AclRecordChange {
        record,
        name: name.to_owned(),
        description: String::new(),
        action,
    };
    let token = |token: &v1::AclToken, action| AclRecordChange {
        description: token.description.clone(),
        ..change("token", &token.accessor_id, action)
    };
    let changed = match &command.op {
        Some(Op::TokensDelete(tokens)) if !tokens.expired => {
            let known = tokens.accessor_ids.iter();
            let known = known.filter_map(|id| acl.tokens.get(&*keys::fold(id)));
            return known
                .filter(|known| known.auth_method.is_empty())
                .map(|known| token(known, RecordAction::Deleted))
                .collect();
        }
        Some(Op::Bootstrap(bootstrap)) => {
            let created = bootstrap.token.as_ref();
            created.map(|created| token(created, RecordAction::Created))
        }
        Some(Op::TokenSet(wanted)) if wanted.auth_method.is_empty() => Some(token(wanted, set)),
        Some(Op::PolicySet(policy)) => Some(change("policy", &policy.name, set)),
        Some(Op::PolicyDelete(id)) => {
            let known = acl.policies.get(&*keys::fold(id));
            known.map(|known| change("policy", &known.name, RecordAction::Deleted))
        }
        Some(Op::RoleSet(role)) => Some(change("role", &role.name, set)),
        Some(Op::RoleDelete(id)) => {
            let known = acl.roles.get(&*keys::fold(id));
            known.map(|known| change("role", &known.name, RecordAction::Deleted))
        }
        Some(Op::AuthMethodSet(method)) => Some(change("auth method", &method.name, set)),
        Some(Op::AuthMethodDelete(name)) => {
            Some(change("auth method", name, RecordAction::Deleted))
        }
        Some(Op::BindingRuleSet(rule)) => Some(change("binding rule", &rule.id, set)),
        Some(Op::BindingRuleDelete(id)) => Some(change("binding rule", id, RecordAction::Deleted)),
        Some(Op::Initialize(_) | Op::SecretsKey(_) | Op::TokenSet(_) | Op::TokensDelete(_))
        | None => None,
    };
    Vec::from_iter(changed)
}

#[cfg(test)]
mod tests;
