//! Filters DNS results by the permissions of an ACL token, usually the agent's `dns` token.
//!
//! This module defines the permissions that each kind of catalog entry requires. The caller resolves the token. A name
//! that the token may not read produces the same response as a nonexistent name.
//!
//! See `acl.tokens.dns` in Consul's "Agent configuration reference".

use std::net::IpAddr;
use std::sync::Arc;

use weft_acl::AccessControl;
use weft_catalog::InstanceHealth;
use weft_catalog::acl::{AclAccess, AclResource, Authorizer};
use weft_proto::v1::{Node, PreparedQuery, Service};

/// Permissions for one query.
#[derive(Clone)]
pub(crate) struct DnsPermissions<'a>(Option<ResolvedDnsToken<'a>>);

#[derive(Clone)]
struct ResolvedDnsToken<'a> {
    access: &'a AccessControl,
    authorizer: Arc<dyn Authorizer>,
    client: IpAddr,
    /// Whether the queried catalog entries are imported from a peer.
    is_imported: bool,
}

impl<'a> DnsPermissions<'a> {
    /// Returns permissions that allow everything. Used when ACLs are disabled or the query does not need the catalog.
    pub(crate) const fn everything() -> Self {
        Self(None)
    }

    pub(crate) fn new(
        access: &'a AccessControl,
        authorizer: Arc<dyn Authorizer>,
        client: IpAddr,
        is_imported: bool,
    ) -> Self {
        Self(Some(ResolvedDnsToken {
            access,
            authorizer,
            client,
            is_imported,
        }))
    }

    /// Adapts the permissions to entries imported from `peer`. An empty `peer` selects the local cluster.
    pub(crate) fn for_peer(self, peer: &str) -> Self {
        Self(self.0.map(|token| ResolvedDnsToken {
            is_imported: !peer.is_empty(),
            ..token
        }))
    }

    /// Returns the token's authorizer, or `None` if access is unrestricted.
    pub(crate) fn authorizer(&self) -> Option<&Arc<dyn Authorizer>> {
        self.0.as_ref().map(|token| &token.authorizer)
    }

    pub(crate) fn can_read_node(&self, name: &str) -> bool {
        self.may_read(AclResource::Node, name)
    }

    pub(crate) fn can_read_service(&self, name: &str) -> bool {
        self.may_read(AclResource::Service, name)
    }

    /// Returns `true` if a response may contain the instance. Requires read access to both the service and the node,
    /// because the instance exposes the addresses of both.
    pub(crate) fn can_read_instance(&self, node: &Node, service: &Service) -> bool {
        self.can_read_service(&service.qualified_name()) && self.can_read_node(&node.name)
    }

    /// Returns `true` if a response may contain an instance selected by a prepared query.
    ///
    /// A terminating gateway in the `default` namespace can route to a service in another namespace. In that case, the
    /// token must also be allowed to read that service.
    pub(crate) fn can_read_selected_instance(
        &self,
        query: &PreparedQuery,
        row: &InstanceHealth<'_>,
    ) -> bool {
        let is_indirect = query.connect && query.service.contains('/');
        self.can_read_instance(row.node, row.service)
            && (!is_indirect || self.can_read_service(&query.service))
    }

    fn may_read(&self, resource: AclResource, name: &str) -> bool {
        let Some(token) = &self.0 else {
            return true;
        };
        if token.is_imported {
            return token.authorizer.reads_imported(resource);
        }
        let name = name.as_bytes();
        let access = AclAccess::Read;
        let decision = token.authorizer.allows(resource, name, access);
        if decision.allowed && decision.by_default {
            let client = Some(token.client);
            token
                .access
                .note_default(&*token.authorizer, resource, name, access, client);
        }
        decision.allowed
    }
}
