//! Machines that have joined the cluster with a join token (ADR 69).
//!
//! A machine's certificate contains a *grant*, which lists the services that the machine may run and the time at which
//! they were granted. This allows the record of a departed machine to be deleted, because its ACL token can be restored
//! from the grant when the machine rejoins.
//!
//! This module defines the permissions of a machine's ACL token, the validity of grants, and the cleanup of records. It
//! does not verify certificates: the server verifies them before proposing a command that contains a grant.

use std::sync::Arc;

use weft_proto::ids::UnixMillis;
use weft_proto::service_name::is_default;
use weft_proto::v1;

use crate::acl::identity::{
    DOCKER_HOST_TEMPLATE, NAMESPACE_READ_TEMPLATE, NAMESPACE_WRITE_TEMPLATE,
};
use crate::keys;
use crate::state::{CatalogState, JoinTokenTable};

/// Minimum cluster version that supports machine records and group join tokens.
pub const MACHINES_MIN_VERSION: u32 = 6;
/// Soft limit on the number of machine records. Above this limit, records of departed machines are evicted early,
/// oldest first.
pub const MACHINE_RECORDS_MAX: usize = 262_144;
/// Maximum total number of services, gateways and additional namespaces per machine.
pub const MACHINE_SERVICES_MAX: usize = 64;
/// Validity period of a grant. Agents renew their grants within 30 days, so a machine can be offline for 90 days.
pub const GRANT_LIFETIME_MILLIS: u64 = 120 * 24 * 3_600_000;
/// Time that a node must be absent from the catalog before its machine is considered departed. Long enough to cover a
/// restart.
pub const DEPARTED_AFTER_MILLIS: u64 = 10 * 60_000;
/// Maximum number of machine records that one cleanup command processes. The same limit applies to join tokens.
pub(crate) const CLEANUP_BATCH_MAX: usize = 1_024;

/// Templated policy that grants read access to all nodes, services and prepared queries.
const DNS_TEMPLATE: &str = "builtin/dns";
/// Templated policy that allows registering a gateway and reading its routes and certificates.
pub const GATEWAY_TEMPLATE: &str = "builtin/api-gateway";

/// The next cleanup action for a machine record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CleanupStep {
    MarkAbsent,
    MarkPresent,
    RemoveTokens,
    RemoveRecord,
}

impl CatalogState {
    /// Returns the machine record for a node name.
    #[must_use]
    pub fn machine(&self, node: &str) -> Option<&v1::MachineRecord> {
        self.machines
            .get(&*keys::fold(node))
            .map(|record| &**record)
    }

    /// Returns the number of machine records. See [`MACHINE_RECORDS_MAX`].
    #[must_use]
    pub fn machine_records(&self) -> usize {
        self.machines.len()
    }

    /// Returns `true` if the machine identified by `key_hash` has been replaced by another machine with the same node
    /// name.
    #[must_use]
    pub fn is_replaced(&self, node: &str, key_hash: &[u8]) -> bool {
        self.machine(node).is_some_and(|record| {
            !record.owner_key.is_empty()
                && record.owner_key != key_hash
                && record
                    .identities
                    .iter()
                    .all(|identity| identity.key_hash != key_hash)
        })
    }

    /// Returns the ACL token of the newest machine with this node name, even if the token is suspended.
    #[must_use]
    pub fn machine_token(&self, node: &str) -> Option<&v1::AclToken> {
        self.token_of(self.machine(node)?.identities.last()?)
    }

    /// Returns the grant to embed in the machine's next certificate.
    #[must_use]
    pub fn machine_grant(&self, node: &str, key_hash: &[u8]) -> Option<v1::MachineGrant> {
        let record = self.machine(node)?;
        let identity = record
            .identities
            .iter()
            .rfind(|identity| identity.key_hash == key_hash)?;
        self.grant_of(record, identity)
    }

    /// Builds the cleanup command for cluster time `now`. Returns `None` if there is nothing to clean up.
    #[must_use]
    pub fn machine_cleanup(&self, now: UnixMillis) -> Option<v1::MachineCleanup> {
        if self.cluster_version() < MACHINES_MIN_VERSION {
            return None;
        }
        let due = self
            .machines
            .values()
            .filter(|record| self.cleanup_step(record, now).is_some());
        let mut due: Vec<_> = due.take(CLEANUP_BATCH_MAX).collect();
        let excess = self.machines.len().saturating_sub(MACHINE_RECORDS_MAX);
        if due.is_empty() && excess > 0 {
            due.extend(self.machines.values().filter(|record| record.departed));
            due.sort_by_key(|record| retention_start_millis(record));
            due.truncate(excess.min(CLEANUP_BATCH_MAX));
        }
        let mut old_tokens = self
            .join_tokens
            .expired_or_used_up(now, JoinTokenTable::RETENTION_MILLIS);
        let mut old_leaves = self.expired_leaf_holders(now);
        (!due.is_empty() || old_tokens.next().is_some() || old_leaves.next().is_some()).then(|| {
            v1::MachineCleanup {
                nodes: due.iter().map(|record| record.node.clone()).collect(),
            }
        })
    }

    pub(crate) fn cleanup_step(
        &self,
        record: &v1::MachineRecord,
        now: UnixMillis,
    ) -> Option<CleanupStep> {
        let has_passed = |since: u64, millis| since.saturating_add(millis) <= now.get();
        let absent_since = record.absent_since_millis;
        if self.nodes.contains_key(&*keys::fold(&record.node)) {
            (absent_since != 0).then_some(CleanupStep::MarkPresent)
        } else if absent_since == 0 {
            Some(CleanupStep::MarkAbsent)
        } else if !record.departed {
            has_passed(absent_since, DEPARTED_AFTER_MILLIS).then_some(CleanupStep::RemoveTokens)
        } else {
            let since = retention_start_millis(record);
            (since == 0 || has_passed(since, GRANT_LIFETIME_MILLIS))
                .then_some(CleanupStep::RemoveRecord)
        }
    }

    pub(crate) fn put_machine(&mut self, record: v1::MachineRecord) {
        self.machines
            .insert(keys::name(&record.node), Arc::new(record));
    }

    pub(crate) fn token_of<'a>(
        &'a self,
        identity: &'a v1::MachineIdentity,
    ) -> Option<&'a v1::AclToken> {
        let token = self.acl.tokens.get(&*keys::fold(&identity.accessor_id));
        token
            .map(|token| &**token)
            .or(identity.suspended_token.as_ref())
    }

    /// Builds the grant for a machine identity. Returns `None` if the last grant is no longer valid, or if the
    /// machine's ACL token cannot be expressed as a grant.
    pub(crate) fn grant_of(
        &self,
        record: &v1::MachineRecord,
        identity: &v1::MachineIdentity,
    ) -> Option<v1::MachineGrant> {
        let allowed = match self.token_of(identity) {
            Some(token) if is_expressible_as_grant(token) => Some(allowed_services(token)),
            None if identity.accessor_id.is_empty() => None,
            _ => return None,
        };
        let grant = v1::MachineGrant {
            issuer_id: self.grant_issuer.as_ref()?.id.clone(),
            granted_millis: identity.granted_millis,
            accessor_id: identity.accessor_id.clone(),
            allowed,
            joined_millis: identity.joined_millis,
        };
        self.is_valid_grant(record, &grant).then_some(grant)
    }

    pub(crate) fn is_valid_grant(
        &self,
        record: &v1::MachineRecord,
        grant: &v1::MachineGrant,
    ) -> bool {
        self.grant_issuer.as_ref().is_some_and(|issuer| {
            issuer.id == grant.issuer_id
                && grant.granted_millis > issuer.withdrawn_millis.max(record.withdrawn_millis)
                && grant.granted_millis.saturating_add(GRANT_LIFETIME_MILLIS)
                    > self.cluster_time().get()
        })
    }
}

/// Returns the start time of the retention period for a departed machine's record, or 0 if the record does not need to
/// be retained.
fn retention_start_millis(record: &v1::MachineRecord) -> u64 {
    if record.identities.is_empty() {
        record.withdrawn_millis
    } else {
        record.withdrawn_millis.max(record.absent_since_millis)
    }
}

/// Invalidates all grants previously issued for this node name.
pub(crate) fn withdraw_grants(record: &mut v1::MachineRecord, now: UnixMillis) {
    let granted = record
        .identities
        .iter()
        .map(|identity| identity.granted_millis);
    record.withdrawn_millis = granted.fold(now.get().max(record.withdrawn_millis), u64::max);
}

/// Builds a machine's ACL token, without IDs or timestamps. The token grants write access to the machine's node, the
/// read access needed for DNS and the mesh, and permission to run the `allowed` services.
#[must_use]
pub fn agent_token(node: &str, datacenter: &str, allowed: &v1::MachineServices) -> v1::AclToken {
    let mut token = v1::AclToken {
        description: token_description(node),
        node_identities: vec![v1::AclNodeIdentity {
            node_name: node.to_owned(),
            datacenter: datacenter.to_owned(),
        }],
        templated_policies: vec![template(DNS_TEMPLATE, "")],
        local: true,
        ..v1::AclToken::default()
    };
    add_services(&mut token, allowed);
    token
}

pub(crate) fn token_description(node: &str) -> String {
    format!("Agent token of {node}, created by its join token")
}

/// Returns the services, gateways and namespaces that a join token puts into the ACL tokens of machines. Namespaces
/// other than `default` record their grants themselves.
#[must_use]
pub fn granted_services(token: &v1::JoinToken) -> v1::MachineServices {
    let default = token.namespaces.iter().filter(|name| is_default(name));
    v1::MachineServices {
        services: token.services.clone(),
        gateways: token.gateways.clone(),
        read_namespaces: token.read_namespaces.clone(),
        docker_host: token.docker_host,
        namespaces: default.cloned().collect(),
    }
}

/// Returns the services, gateways and additional namespaces listed in an ACL token.
#[must_use]
pub fn allowed_services(token: &v1::AclToken) -> v1::MachineServices {
    let variables = |template: &str| -> Vec<String> {
        token
            .templated_policies
            .iter()
            .filter(|policy| policy.template_name == template)
            .map(|policy| policy.variable_name.clone())
            .collect()
    };
    v1::MachineServices {
        services: token
            .service_identities
            .iter()
            .map(|identity| identity.service_name.clone())
            .collect(),
        gateways: variables(GATEWAY_TEMPLATE),
        read_namespaces: variables(NAMESPACE_READ_TEMPLATE),
        docker_host: !variables(DOCKER_HOST_TEMPLATE).is_empty(),
        namespaces: variables(NAMESPACE_WRITE_TEMPLATE),
    }
}

/// Returns the number of names that count towards [`MACHINE_SERVICES_MAX`].
#[must_use]
pub fn name_count(allowed: &v1::MachineServices) -> usize {
    allowed.services.len()
        + allowed.gateways.len()
        + allowed.read_namespaces.len()
        + allowed.namespaces.len()
}

pub(crate) fn add_services(token: &mut v1::AclToken, added: &v1::MachineServices) {
    for name in &added.services {
        let identity = v1::AclServiceIdentity {
            service_name: name.clone(),
            datacenters: Vec::new(),
        };
        if !token.service_identities.contains(&identity) {
            token.service_identities.push(identity);
        }
    }
    for policy in templates(added) {
        if !token.templated_policies.contains(&policy) {
            token.templated_policies.push(policy);
        }
    }
}

pub(crate) fn remove_services(token: &mut v1::AclToken, removed: &v1::MachineServices) {
    token
        .service_identities
        .retain(|identity| !removed.services.contains(&identity.service_name));
    token.templated_policies.retain(|policy| {
        templates(removed).all(|gone| {
            gone.template_name != policy.template_name || gone.variable_name != policy.variable_name
        })
    });
}

fn templates(allowed: &v1::MachineServices) -> impl Iterator<Item = v1::AclTemplatedPolicy> {
    let gateways = allowed.gateways.iter();
    let namespaces = allowed.read_namespaces.iter();
    let written = allowed.namespaces.iter();
    gateways
        .map(|name| template(GATEWAY_TEMPLATE, name))
        .chain(namespaces.map(|name| template(NAMESPACE_READ_TEMPLATE, name)))
        .chain(written.map(|name| template(NAMESPACE_WRITE_TEMPLATE, name)))
        .chain(
            allowed
                .docker_host
                .then(|| template(DOCKER_HOST_TEMPLATE, "")),
        )
}

/// Returns `true` if [`agent_token`] can rebuild the token's permissions from a grant that is small enough for a
/// certificate.
fn is_expressible_as_grant(token: &v1::AclToken) -> bool {
    let allowed = allowed_services(token);
    let plain = agent_token("", "", &allowed);
    // Sort before comparing, because `plain` lists these templates last, while `token` may have gateways appended after
    // them.
    let last = [
        NAMESPACE_READ_TEMPLATE,
        NAMESPACE_WRITE_TEMPLATE,
        DOCKER_HOST_TEMPLATE,
    ];
    let mut templates = token.templated_policies.clone();
    templates.sort_by_key(|policy| last.iter().position(|name| *name == policy.template_name));
    name_count(&allowed) <= MACHINE_SERVICES_MAX
        && token.policy_ids.is_empty()
        && token.role_ids.is_empty()
        && token.service_identities == plain.service_identities
        && templates == plain.templated_policies
}

fn template(template: &str, name: &str) -> v1::AclTemplatedPolicy {
    v1::AclTemplatedPolicy {
        template_name: template.to_owned(),
        variable_name: name.to_owned(),
        datacenters: Vec::new(),
    }
}
