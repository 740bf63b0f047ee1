//! Selects the ACL tokens that apply to a query, and looks up their permissions.

use std::net::IpAddr;
use std::sync::Arc;

use weft_acl::{AccessControl, TokenError, TokenSlot};
use weft_catalog::acl::{AclAccess, AclResource, Authorizer};
use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::service_name::ServiceName;

use super::DnsResolver;
use super::pending::QueryProgress;
use crate::name::QueriedName;
use crate::permissions::DnsPermissions;

/// An ACL token that is needed to answer a query.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum QueriedToken {
    /// The secret of the agent's `dns` token.
    Agent(Arc<str>),
    /// The SHA-256 hash of the secret of a prepared query's token.
    PreparedQuery([u8; 32]),
}

impl QueriedToken {
    /// Returns the token's authorizer if it is cached.
    fn known_authorizer(&self, access: &AccessControl) -> Option<Arc<dyn Authorizer>> {
        match self {
            Self::Agent(secret) => access.known_authorizer(secret),
            Self::PreparedQuery(hash) => access.known_authorizer_by_hash(*hash),
        }
    }

    pub(super) async fn authorizer(
        &self,
        access: &AccessControl,
    ) -> Result<Arc<dyn Authorizer>, TokenError> {
        match self {
            Self::Agent(secret) => access.authorizer(secret).await,
            Self::PreparedQuery(hash) => access.authorizer_by_hash(*hash).await,
        }
    }
}

impl DnsResolver {
    /// Returns `true` if `target` is a service outside the `default` namespace that the `dns` token may not read.
    ///
    /// Such queries are common, because containers try their project's namespace first. The servers would deny a
    /// request for the catalog view.
    pub(super) fn is_in_hidden_namespace(&self, target: &QueriedName) -> bool {
        let (QueriedName::Service { name, .. }
        | QueriedName::Mesh { name, .. }
        | QueriedName::Virtual { name, .. }) = target
        else {
            return false;
        };
        if !self.access.is_enabled() || ServiceName::parse(name).is_in_default() {
            return false;
        }
        let token = QueriedToken::Agent(self.access.token(TokenSlot::Dns));
        let service = AclResource::Service;
        let read = AclAccess::Read;
        let known = token.known_authorizer(&self.access);
        known.is_some_and(|token| !token.allows(service, name.as_bytes(), read).allowed)
    }

    /// Returns the permissions for the response and the permissions for the instances selected by a prepared query. If
    /// a token is not cached, returns that token as the error.
    pub(super) fn permissions(
        &self,
        target: &QueriedName,
        state: &Arc<CatalogState>,
        client: IpAddr,
        progress: &QueryProgress,
    ) -> Result<(DnsPermissions<'_>, DnsPermissions<'_>), QueriedToken> {
        if !self.access.is_enabled() || Arc::ptr_eq(state, &self.empty_state) {
            return Ok((DnsPermissions::everything(), DnsPermissions::everything()));
        }
        let of_token = |token: QueriedToken| {
            let resolved = progress.tokens.iter().find(|(known, _)| *known == token);
            let resolved = resolved.map(|(_, authorizer)| authorizer.clone());
            match resolved.or_else(|| token.known_authorizer(&self.access)) {
                Some(authorizer) => Ok(DnsPermissions::new(
                    &self.access,
                    authorizer,
                    client,
                    matches!(target, QueriedName::Imported { .. }),
                )),
                None => Err(token),
            }
        };
        let reader = of_token(QueriedToken::Agent(self.access.token(TokenSlot::Dns)))?;
        let query_reader = match query_token(target, state) {
            Some(token) => of_token(token)?,
            None => reader.clone(),
        };
        Ok((reader, query_reader))
    }
}

/// Returns the token stored with a prepared query, if any. The query selects only instances that this token may read.
fn query_token(target: &QueriedName, state: &CatalogState) -> Option<QueriedToken> {
    let QueriedName::Query { name, .. } = target else {
        return None;
    };
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let query = reader.find_prepared_query(name)?;
    let hash = reader.query_token_hash(query)?;
    Some(QueriedToken::PreparedQuery(hash))
}
