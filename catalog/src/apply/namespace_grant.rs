//! Grants namespaces to hosts, and removes these grants (ADR 76). Permissions are not checked here.

use std::sync::Arc;

use weft_base::ShellCommand;
use weft_proto::service_name::{DEFAULT_NAMESPACE, is_default};
use weft_proto::v1;

use crate::acl::docker_host::{HOST_NAMESPACES_MAX, NAMESPACE_HOSTS_MAX};
use crate::refusal::{conflict, not_found};
use crate::rows::StateChange;
use crate::state::CatalogState;
use crate::topics::TableTopic;
use crate::{keys, machine};

/// Checks that a host may create one more namespace.
pub(super) fn check_creator(
    state: &CatalogState,
    host: &v1::NamespaceHost,
) -> Result<(), v1::Refusal> {
    if state.granted_namespaces(&host.accessor_id).count() < HOST_NAMESPACES_MAX {
        return Ok(());
    }
    let text = format!(
        "the host {} has {HOST_NAMESPACES_MAX} namespaces, which is the limit: delete those no longer needed with `weft namespace delete -force NAME`",
        host.node
    );
    Err(conflict("namespace.too_many", text))
}

/// Checks that a namespace has room for a grant to `node`.
pub(super) fn check_room(state: &CatalogState, name: &str, node: &str) -> Result<(), v1::Refusal> {
    let hosts = hosts_of(state, name);
    if hosts.len() < NAMESPACE_HOSTS_MAX
        || hosts.iter().any(|host| is_replaceable(state, host, node))
    {
        return Ok(());
    }
    let text = format!(
        "the namespace {name} is granted to {NAMESPACE_HOSTS_MAX} hosts, which is the limit: remove a grant with `{}`",
        ShellCommand::new("weft namespace revoke -node=NODE").arg(name)
    );
    Err(conflict("namespace.too_many", text))
}

/// Returns `true` if the grant may make room for `node`: it is an earlier grant to that node, or its token is gone.
fn is_replaceable(state: &CatalogState, host: &v1::NamespaceHost, node: &str) -> bool {
    let token = keys::fold(&host.accessor_id);
    host.node.eq_ignore_ascii_case(node) || !state.acl.tokens.contains_key(&*token)
}

fn hosts_of<'a>(state: &'a CatalogState, name: &str) -> &'a [v1::NamespaceHost] {
    let namespace = state.namespaces.get(&*keys::fold(name));
    namespace.map_or(&[], |namespace| &namespace.hosts)
}

/// Adds a host to a namespace, in place of any earlier token of its node. The caller has run [`check_room`]. Does
/// nothing if the namespace has no record.
pub(super) fn add_host(change: &mut StateChange<'_>, name: &str, host: &v1::NamespaceHost) {
    let mut hosts = hosts_of(change.state, name).to_vec();
    if hosts.contains(host) {
        return;
    }
    hosts.retain(|known| !known.node.eq_ignore_ascii_case(&host.node));
    if hosts.len() >= NAMESPACE_HOSTS_MAX {
        let is_gone = |known| is_replaceable(change.state, known, &host.node);
        hosts.remove(hosts.iter().position(is_gone).unwrap_or_default());
    }
    hosts.push(host.clone());
    set_hosts(change, name, hosts);
}

pub(super) fn remove_host(change: &mut StateChange<'_>, name: &str, node: &str) {
    let mut hosts = hosts_of(change.state, name).to_vec();
    hosts.retain(|host| !host.node.eq_ignore_ascii_case(node));
    set_hosts(change, name, hosts);
}

/// Removes a revoked machine from all namespaces.
pub(super) fn remove_host_everywhere(change: &mut StateChange<'_>, node: &str) {
    let listing = change.state.namespaces.values().filter(|namespace| {
        let mut hosts = namespace.hosts.iter();
        hosts.any(|host| host.node.eq_ignore_ascii_case(node))
    });
    let names: Vec<_> = listing.map(|namespace| namespace.name.clone()).collect();
    for name in names {
        remove_host(change, &name, node);
    }
}

fn set_hosts(change: &mut StateChange<'_>, name: &str, hosts: Vec<v1::NamespaceHost>) {
    let key = keys::name(name);
    let known = change.state.namespaces.get(&key);
    let Some(before) = known.filter(|before| before.hosts != hosts) else {
        return;
    };
    let row = v1::Namespace {
        hosts,
        modify_index: change.index,
        ..v1::Namespace::clone(before)
    };
    change.state.namespaces.insert(key, Arc::new(row));
    change.bump_table(TableTopic::Operator);
    change.mark_acl_tokens_changed();
}

/// Applies `Grant`, or `Revoke` if `is_granted` is false.
pub(super) fn command(
    change: &mut StateChange<'_>,
    name: &str,
    host: &v1::NamespaceHost,
    is_granted: bool,
) -> Result<(), v1::Refusal> {
    if is_default(name) {
        return change_default(change, host, is_granted);
    }
    change.state.require_namespace(name)?;
    if is_granted {
        check_room(change.state, name, &host.node)?;
        add_host(change, name, host);
    } else {
        remove_host(change, name, &host.node);
    }
    Ok(())
}

/// Changes the grant of `default`, which is a templated policy of the host's token.
fn change_default(
    change: &mut StateChange<'_>,
    host: &v1::NamespaceHost,
    is_granted: bool,
) -> Result<(), v1::Refusal> {
    let default = v1::MachineServices {
        namespaces: vec![DEFAULT_NAMESPACE.to_owned()],
        ..v1::MachineServices::default()
    };
    if change.state.machine_token(&host.node).is_some() {
        let services = v1::MachineServicesChange {
            node: host.node.clone(),
            add: is_granted.then(|| default.clone()),
            remove: (!is_granted).then_some(default),
        };
        return super::machine::change_services(change, change.state.cluster_time(), &services);
    }
    let known = change.state.acl.tokens.get(&*keys::fold(&host.accessor_id));
    let Some(mut token) = known.map(|token| v1::AclToken::clone(token)) else {
        let text = format!("the node {:?} has no ACL token", host.node);
        return Err(not_found("machine.unknown", text));
    };
    if is_granted {
        machine::add_services(&mut token, &default);
    } else {
        machine::remove_services(&mut token, &default);
    }
    token.modify_index = change.index;
    change.put_acl_token(token);
    Ok(())
}
