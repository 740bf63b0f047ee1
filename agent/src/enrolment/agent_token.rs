//! Creates and looks up the ACL token that a new machine receives with its certificate.
//!
//! The token is created here only while the cluster version is too old to support machine records. The secret is never
//! stored: the replicated state contains only its hash.

use weft_catalog::acl::secret_hash;
use weft_catalog::{CatalogState, ReadTrace, required_cluster_version};
use weft_identity::enrolment;
use weft_proto::ids::{UnixMillis, new_uuid};
use weft_proto::v1::acl_command::Op;
use weft_proto::v1::{self, stamped::Command};
use weft_server::Server;

use super::service::{EnrolmentRefusal, write};

/// Creates the ACL token for a machine that has just redeemed a join token, and returns the secret.
///
/// The accessor ID is the ID of the join token. If the machine misses the response and retries, the new ACL token
/// therefore replaces the previous ACL token.
///
/// Returns an empty secret if some servers do not support ACLs yet.
pub(super) async fn create(
    server: &Server,
    request: &v1::EnrolRequest,
    now: UnixMillis,
) -> Result<String, EnrolmentRefusal> {
    let state = server.state();
    let Some(used) = join_token(&state, &request.secret) else {
        let text = "this join token was revoked while it was used; create a new token with `weft join-token create`";
        return Err(EnrolmentRefusal::new("join_token.unknown", text));
    };
    let secret = new_uuid();
    let create = command(Op::TokenSet(agent_token(request, &used, &secret, now)));
    if required_cluster_version(&create) > state.cluster_version() {
        tracing::warn!(
            node.name = %request.node,
            reason = "acl.not_ready",
            "a new agent gets no ACL token, because some servers do not support ACLs yet; upgrade them, run `weft operator upgrade finalize`, then create one with `weft acl token create -node-identity`"
        );
        return Ok(String::new());
    }
    if state
        .resolve_accessor(&used.id, &request.datacenter)
        .is_some()
    {
        let first = v1::AclTokensDelete {
            accessor_ids: vec![used.id],
            expired: false,
        };
        write(server, command(Op::TokensDelete(first))).await?;
    }
    write(server, create).await?;
    Ok(secret)
}

/// Returns `true` if any ACL token has this node's identity or a write rule for its exact name. This is needed because
/// older agents do not send their token when renewing a certificate.
pub(super) fn exists_for(state: &CatalogState, node: &str, datacenter: &str) -> bool {
    let is_for_node = |rule: &v1::AclRule| {
        rule.resource() == v1::AclRuleResource::Node
            && rule.access() == v1::AclRuleAccess::Write
            && !rule.prefix
            && rule.label.eq_ignore_ascii_case(node)
    };
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let names_node = |identities: &[v1::AclNodeIdentity], policy_ids: &[String]| {
        let mut policies = policy_ids
            .iter()
            .filter_map(|id| reader.acl_policy(id).rows);
        identities.iter().any(|identity| {
            identity.node_name.eq_ignore_ascii_case(node) && identity.datacenter == datacenter
        }) || policies.any(|policy| policy.parsed.iter().any(is_for_node))
    };
    reader.acl_tokens().rows.iter().any(|token| {
        let mut roles = token
            .role_ids
            .iter()
            .filter_map(|id| reader.acl_role(id).rows);
        names_node(&token.node_identities, &token.policy_ids)
            || roles.any(|role| names_node(&role.node_identities, &role.policy_ids))
    })
}

/// Returns `true` if the join token with this secret grants services or gateways that local programs may register. The
/// token of a Docker host covers whole namespaces, and is not shared with local programs.
pub(super) fn runs_services(state: &CatalogState, secret: &[u8]) -> bool {
    join_token(state, secret).is_some_and(|token| {
        !(token.docker_host || token.services.is_empty() && token.gateways.is_empty())
    })
}

pub(super) fn is_for_docker_host(state: &CatalogState, secret: &[u8]) -> bool {
    join_token(state, secret).is_some_and(|token| token.docker_host)
}

fn join_token(state: &CatalogState, secret: &[u8]) -> Option<v1::JoinToken> {
    state
        .join_token(&enrolment::secret_hash(secret))
        .map(|token| v1::JoinToken::clone(token))
}

fn agent_token(
    request: &v1::EnrolRequest,
    used: &v1::JoinToken,
    secret: &str,
    now: UnixMillis,
) -> v1::AclToken {
    let allowed = weft_catalog::machine::granted_services(used);
    v1::AclToken {
        accessor_id: used.id.clone(),
        secret_hash: secret_hash(secret).to_vec().into(),
        created_millis: now.get(),
        ..weft_catalog::machine::agent_token(&request.node, &request.datacenter, &allowed)
    }
}

fn command(op: Op) -> Command {
    Command::Acl(v1::AclCommand {
        op: Some(op),
        update: false,
        secret: String::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_token_has_only_node_identity_and_dns_policy() {
        let request = v1::EnrolRequest {
            node: "web-1".to_owned(),
            datacenter: "dc1".to_owned(),
            ..v1::EnrolRequest::default()
        };
        let token = agent_token(
            &request,
            &v1::JoinToken::default(),
            "the secret",
            UnixMillis(7),
        );
        assert_eq!(token.secret_hash[..], secret_hash("the secret"));
        assert_eq!(
            token.node_identities,
            [v1::AclNodeIdentity {
                node_name: "web-1".to_owned(),
                datacenter: "dc1".to_owned(),
            }]
        );
        assert!(token.policy_ids.is_empty() && token.service_identities.is_empty());
        let templates = token.templated_policies.iter();
        let templates: Vec<_> = templates.map(|one| &*one.template_name).collect();
        assert_eq!(templates, ["builtin/dns"]);
        let is_known = |name: &str| {
            let mut all = weft_catalog::acl::identity::TEMPLATES.iter();
            all.any(|template| template.name == name && !template.needs_name)
        };
        assert!(is_known(templates[0]));
    }
}
