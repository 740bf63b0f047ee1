//! Collects a machine's credentials before it is revoked, and lists the manual steps that remain for the operator
//! afterwards.

use std::collections::BTreeSet;

use weft_base::ShellCommand;
use weft_catalog::revocation::{CREDENTIALS_MIN_VERSION, identity_node};
use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::v1;

/// A machine that is about to be revoked.
pub(super) struct RevokedMachine<'a> {
    node: &'a str,
    datacenter: &'a str,
    /// True if the catalog contains a node, machine record or token for this node name.
    pub(super) is_known: bool,
    /// Tokens that the revocation deletes.
    pub(super) tokens: Vec<&'a v1::AclToken>,
    /// Global tokens for this node name that might belong to a machine with the same name in another datacenter.
    ambiguous_tokens: Vec<&'a v1::AclToken>,
    /// The services for which `tokens` may request leaf certificates.
    pub(super) services: Vec<String>,
    /// Services in other datacenters for which the machine's global tokens may request leaf certificates.
    pub(super) remote_services: Vec<v1::RemoteService>,
}

impl<'a> RevokedMachine<'a> {
    pub(super) fn find(
        state: &'a CatalogState,
        node: &'a str,
        datacenter: &'a str,
        other_datacenters: &BTreeSet<String>,
    ) -> Self {
        // Unlike a node identity, a node rule in a policy does not specify a datacenter, so a global token with such a
        // rule may belong to another machine.
        let (tokens, ambiguous_tokens): (Vec<_>, Vec<_>) = state
            .agent_tokens(node, datacenter)
            .into_iter()
            .partition(|token| {
                token.local
                    || other_datacenters.is_empty()
                    || identity_node(token, datacenter).is_some()
            });
        // The record's existence is not sufficient, because a revocation also creates a machine record, without
        // identities.
        let has_joined = state
            .machine(node)
            .is_some_and(|record| !record.identities.is_empty() || !record.owner_key.is_empty());
        let is_node = state.read(&ReadTrace::off()).node(node).rows.is_some();
        Self {
            node,
            datacenter,
            is_known: is_node || has_joined || !tokens.is_empty(),
            services: tokens
                .iter()
                .flat_map(|token| state.written_services(token, datacenter))
                .collect(),
            remote_services: other_datacenters
                .iter()
                .flat_map(|other| remote_services(state, &tokens, other))
                .collect(),
            tokens,
            ambiguous_tokens,
        }
    }

    pub(super) fn accessor_ids(&self) -> Vec<String> {
        self.tokens
            .iter()
            .map(|token| token.accessor_id.clone())
            .collect()
    }

    pub(super) fn revoked_tokens(&self) -> Vec<v1::RevokedToken> {
        let revoked = self.tokens.iter().map(|token| v1::RevokedToken {
            accessor_id: token.accessor_id.clone(),
            secret_hash: token.secret_hash.clone(),
            local: token.local,
        });
        revoked.collect()
    }

    /// Returns operator instructions for each credential that the revocation does not cover. `state` is the state
    /// before the revocation, and `row` is the resulting revocation record.
    pub(super) fn remaining_steps(
        &self,
        state: &CatalogState,
        row: &v1::RevokedNode,
        has_acls: bool,
    ) -> Vec<String> {
        let mut steps = vec![
            "Replace the gossip key, which all machines share (`weft keyring`). The revoked \
             machine does not get the new key."
                .to_owned(),
        ];
        let earlier = state.revocation(self.node);
        if earlier.is_some_and(|earlier| !earlier.successor_key.is_empty()) {
            steps.push(format!(
                "A new machine had joined under this name since the last revocation, and is now revoked as well. If it is not lost, start it with a new join token (`{}`).",
                ShellCommand::new("weft join-token create").flag("node", self.node)
            ));
        }
        steps.extend(self.join_token_step(state));
        if has_acls {
            steps.extend(self.acl_token_steps(state, row));
        }
        let has_named_certificate = state
            .machine(self.node)
            .is_some_and(|record| !record.identities.is_empty());
        // An earlier revocation would have removed the identities. In that case, a revoked local token shows that the
        // machine used a join token.
        let had_join_token =
            earlier.is_some_and(|earlier| earlier.tokens.iter().any(|token| token.local));
        if !has_named_certificate && !had_join_token {
            steps.push(format!(
                "If its certificate is not from a join token, the certificate has no node name, and is refused only under the name {}: replace the CA (`weft tls ca replace`).",
                self.node
            ));
        }
        let has_mesh = state.read(&ReadTrace::off()).mesh_ca().rows.is_some();
        if has_mesh {
            steps.extend(self.remote_service_step(state));
        }
        if has_mesh && row.services.is_empty() {
            steps.push("The servers know of no leaf certificate of this machine. If it ran mesh services, cut them off (`weft ca cut-off SERVICE`).".to_owned());
        }
        if state.migration_phase().is_owned_by_consul() {
            steps.push("Until the migration is finished, hosts that run Consul accept its certificates, and Consul can sign new ones for tokens of its services: deny these services with intentions, or finish the migration.".to_owned());
            if !row.services.is_empty() {
                steps.push("Instances of the cut-off services that run Consul keep their certificates, which weft's proxies now refuse: migrate these hosts, or restart their Consul agents.".to_owned());
            }
        }
        if state.cluster_version() < CREDENTIALS_MIN_VERSION {
            steps.push("Run this command again after `weft operator upgrade finalize`. Until then, a restore or a bridge from Consul can bring its tokens back.".to_owned());
        }
        steps
    }

    /// Returns the operator instruction for services in remote datacenters. A remote datacenter keeps accepting a
    /// global token, and signing certificates for it, until the deletion has been replicated.
    fn remote_service_step(&self, state: &CatalogState) -> Option<String> {
        if self.remote_services.is_empty() {
            return None;
        }
        if state.cluster_version() >= CREDENTIALS_MIN_VERSION {
            return Some(
                "Other datacenters accept its global token until they have replicated the \
                 deletion, normally within seconds (`/v1/acl/replication`). Then run this command \
                 again, to cut off the certificates that were requested meanwhile."
                    .to_owned(),
            );
        }
        let services = self.remote_services.iter();
        let services: BTreeSet<_> = services
            .map(|remote| format!("{} in {}", remote.service, remote.datacenter))
            .collect();
        Some(format!(
            "Its global token could request certificates in other datacenters. Run `weft ca cut-off SERVICE` there for {}.",
            Vec::from_iter(services).join(", ")
        ))
    }

    /// Returns an operator instruction that lists the valid group join tokens matching this node name. The servers
    /// cannot determine which of these tokens the machine has on disk.
    fn join_token_step(&self, state: &CatalogState) -> Option<String> {
        let trace = ReadTrace::off();
        let node = self.node.to_ascii_lowercase();
        let admits_node = |token: &v1::JoinToken| {
            let group = token.group.as_ref();
            token.used_millis == 0
                && state.cluster_time().get() < token.expires_millis
                && group
                    .is_some_and(|group| node.starts_with(&group.node_prefix.to_ascii_lowercase()))
        };
        let tokens = state.read(&trace).join_tokens().rows.into_iter();
        let ids: Vec<_> = tokens
            .filter(|token| admits_node(token))
            .map(|token| token.id.as_str())
            .collect();
        (!ids.is_empty()).then(|| {
            format!(
                "If the machine had one of these join tokens for groups, replace it (`weft \
                 join-token revoke`), because it still admits other names: {}.",
                ids.join(", ")
            )
        })
    }

    fn acl_token_steps(&self, state: &CatalogState, row: &v1::RevokedNode) -> Vec<String> {
        let mut steps = vec![
            "Delete any other ACL tokens that were on the machine, such as those of its services \
             (`weft acl token delete`), then run this command again before you reuse the name."
                .to_owned(),
        ];
        for token in &self.ambiguous_tokens {
            steps.push(format!(
                "The global token {0} may write this node, but a machine of another datacenter may have the same name. If the token was on this machine, run `weft acl token delete -id={0}`.",
                token.accessor_id
            ));
        }
        if self.is_known
            && row.tokens.is_empty()
            && self.ambiguous_tokens.is_empty()
            && state.machine(self.node).is_none()
        {
            steps.push("No token belongs to this node alone. If its agent shared a token with other machines, replace that token.".to_owned());
        }
        let mut tokens = self.tokens.iter();
        if tokens.any(|token| state.writes_unnamed_services(token, self.datacenter)) {
            steps.push("Its token could request certificates for all services with a prefix. Only the certificates that were signed for this node are cut off: to revoke the others, run `weft ca rotate`, then `weft ca retire`.".to_owned());
        }
        steps
    }
}

/// Returns the services for which the global tokens in `tokens` may request leaf certificates in `datacenter`.
fn remote_services(
    state: &CatalogState,
    tokens: &[&v1::AclToken],
    datacenter: &str,
) -> Vec<v1::RemoteService> {
    let global = tokens.iter().filter(|token| !token.local);
    global
        .flat_map(|token| state.written_services(token, datacenter))
        .map(|service| v1::RemoteService {
            datacenter: datacenter.to_owned(),
            service,
        })
        .collect()
}
