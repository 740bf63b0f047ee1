//! What DNS clients may see: the permissions of a token, usually the agent's `dns` token.
//!
//! Owns: which permissions a row of the catalog requires. A hidden name gets the same response as one that does not
//! exist.
//! Never: resolves a token, or decides what it allows.
//! Source: Consul docs, "Agent configuration reference", `acl.tokens.dns`.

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
    /// The rows are imported from a peer.
    is_imported: bool,
}

impl<'a> DnsPermissions<'a> {
    /// Everything is allowed, because ACLs are disabled or the catalog is not needed.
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

    /// These permissions for what is imported from `peer`; empty: for this cluster.
    pub(crate) fn for_peer(self, peer: &str) -> Self {
        Self(self.0.map(|token| ResolvedDnsToken {
            is_imported: !peer.is_empty(),
            ..token
        }))
    }

    /// `None`: everything is allowed.
    pub(crate) fn authorizer(&self) -> Option<&Arc<dyn Authorizer>> {
        self.0.as_ref().map(|token| &token.authorizer)
    }

    pub(crate) fn shows_node(&self, name: &str) -> bool {
        self.may_read(AclResource::Node, name)
    }

    pub(crate) fn shows_service(&self, name: &str) -> bool {
        self.may_read(AclResource::Service, name)
    }

    /// Whether a response may contain an instance, which has the addresses of its node and its service.
    pub(crate) fn shows_instance(&self, node: &Node, service: &Service) -> bool {
        self.shows_service(&service.qualified_name()) && self.shows_node(&node.name)
    }

    /// Whether a response may contain an instance that a rendered query selects. A terminating gateway in `default` can lead to
    /// a service in a namespace, which has to be readable too.
    pub(crate) fn shows_selected(&self, query: &PreparedQuery, row: &InstanceHealth<'_>) -> bool {
        let is_indirect = query.connect && query.service.contains('/');
        self.shows_instance(row.node, row.service)
            && (!is_indirect || self.shows_service(&query.service))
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
