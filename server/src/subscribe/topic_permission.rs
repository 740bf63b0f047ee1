//! Which views an agent may have.
//!
//! What users may see of a view is decided on the agent, by their own tokens. Here only the agent's token counts. Its
//! node identity has to be enough for DNS and for the proxies of its node: it allows to read all services, and with
//! them their intentions.
//!
//! Owns: the right that each topic needs.
//! Never: removes rows from a view, because all agents share its content.

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::Kind;
use weft_catalog::view::ViewTopic;

use crate::token_permissions::TokenPermissions;

/// Checks whether the agent may have a view of the topic. Errors: text for the user.
pub(super) fn check_topic(permissions: &TokenPermissions, topic: &ViewTopic) -> Result<(), String> {
    match missing_permission(permissions, topic) {
        None => Ok(()),
        Some((resource, name)) => Err(permissions.refusal(resource, &name, AclAccess::Read)),
    }
}

/// What the agent would have to be allowed to read for a view of the topic; `None` if it may have it. An empty name
/// stands for everything of the kind.
pub(super) fn missing_permission(
    permissions: &TokenPermissions,
    topic: &ViewTopic,
) -> Option<(AclResource, String)> {
    let one = |resource, name: &str| {
        let allowed = permissions.allows(resource, name, AclAccess::Read);
        (allowed, resource, name.to_owned())
    };
    let all = |resource| (permissions.may_read_all(resource), resource, String::new());
    let (is_allowed, resource, name) = match topic {
        ViewTopic::Service(name) | ViewTopic::Connect(name) | ViewTopic::Ingress(name) => {
            one(AclResource::Service, name)
        }
        // A query may select any service. It is sent without the secret of its token, and needs no right of its own.
        ViewTopic::Services
        | ViewTopic::Query(_)
        | ViewTopic::Destinations
        | ViewTopic::Peerings => all(AclResource::Service),
        ViewTopic::Peer(..) if permissions.may_write_any(AclResource::Service) => return None,
        ViewTopic::Peer(_, inner) => return missing_permission(permissions, inner),
        ViewTopic::Node(name) => {
            let is_allowed = permissions.may_read_node(name);
            (is_allowed, AclResource::Node, name.to_string())
        }
        ViewTopic::Nodes | ViewTopic::Address(_) | ViewTopic::Coordinates => {
            let is_allowed = permissions.may_read_all(AclResource::Node)
                || permissions.may_read_all(AclResource::Service);
            (is_allowed, AclResource::Node, String::new())
        }
        // The proxies of every node verify tokens, and a provider has only public keys.
        ViewTopic::ConfigEntry(kind, _) if **kind == *Kind::JwtProvider.as_str() => {
            all(AclResource::Service)
        }
        ViewTopic::ConfigEntry(kind, name) => match read_resource(kind) {
            Some(AclResource::Mesh) => one(AclResource::Mesh, ""),
            Some(resource) => one(resource, name),
            None => return None,
        },
        // The proxies of every node must know which peers may call their services.
        ViewTopic::ConfigKind(kind) if **kind == *Kind::ExportedServices.as_str() => {
            all(AclResource::Service)
        }
        ViewTopic::ConfigKind(kind) => match read_resource(kind) {
            Some(AclResource::Mesh) => one(AclResource::Mesh, ""),
            Some(resource) => all(resource),
            None => return None,
        },
        // The CA's certificates are public.
        ViewTopic::MeshCa => return None,
    };
    (!is_allowed).then_some((resource, name))
}

/// The resource to which config entries of a kind belong; `None`: every agent may read them.
fn read_resource(kind: &str) -> Option<AclResource> {
    match Kind::parse(kind) {
        Ok(kind) => kind.read_resource(),
        // Does not occur: a topic with an unknown kind is refused before.
        Err(_) => Some(AclResource::Operator),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_catalog::acl::{AclDefaults, TokenAuthorizer, identity};
    use weft_proto::v1;

    use super::*;

    fn holder_of(rules: Vec<v1::AclRule>) -> TokenPermissions {
        let source = v1::AclRuleSource {
            rules,
            ..v1::AclRuleSource::default()
        };
        let token = v1::AclResolvedToken {
            accessor_id: "a1".into(),
            sources: vec![source],
            ..v1::AclResolvedToken::default()
        };
        let defaults = AclDefaults {
            allow: false,
            key_list_policy: false,
        };
        TokenPermissions::Token(Arc::new(TokenAuthorizer::new(Arc::new(token), defaults)))
    }

    fn is_allowed(permissions: &TokenPermissions, topic: &ViewTopic) -> bool {
        check_topic(permissions, topic).is_ok()
    }

    #[test]
    fn a_node_identity_is_enough_for_dns_and_the_mesh() {
        let agent = holder_of(identity::node_rules("n1"));
        for topic in [
            ViewTopic::service("web"),
            ViewTopic::connect("web"),
            ViewTopic::ingress("web"),
            ViewTopic::Services,
            ViewTopic::node("n1"),
            ViewTopic::node("n2"),
            ViewTopic::Address([240, 0, 0, 1].into()),
            ViewTopic::Coordinates,
            ViewTopic::query("geo"),
            ViewTopic::MeshCa,
            ViewTopic::Destinations,
            ViewTopic::Peerings,
            ViewTopic::of_peer("east", ViewTopic::service("web")),
            ViewTopic::config_kind(Kind::ServiceIntentions),
            ViewTopic::config_kind(Kind::ExportedServices),
            ViewTopic::config_entry(Kind::ServiceIntentions, "*"),
            ViewTopic::config_entry(Kind::ServiceDefaults, "web"),
            ViewTopic::config_entry(Kind::ServiceRouter, "web"),
            ViewTopic::config_entry(Kind::ServiceSplitter, "web"),
            ViewTopic::config_entry(Kind::ServiceResolver, "web"),
            ViewTopic::config_entry(Kind::ProxyDefaults, "global"),
            ViewTopic::config_entry(Kind::Mesh, "mesh"),
            ViewTopic::config_entry(Kind::JwtProvider, "corp"),
        ] {
            assert!(is_allowed(&agent, &topic), "{topic:?}");
        }
        let certificate = ViewTopic::config_entry(Kind::InlineCertificate, "web");
        assert!(!is_allowed(&agent, &certificate));
    }

    #[test]
    fn without_rights_an_agent_has_only_what_is_public() {
        let narrow = holder_of(Vec::new());
        let why = check_topic(&narrow, &ViewTopic::service("web")).unwrap_err();
        assert!(
            why.contains("AccessorID 'a1' lacks permission 'service:read' on \"web\""),
            "{why}"
        );
        assert!(!is_allowed(&narrow, &ViewTopic::Services));
        assert!(!is_allowed(&narrow, &ViewTopic::node("n1")));
        assert!(is_allowed(&narrow, &ViewTopic::MeshCa));
        let unknown = TokenPermissions::UnknownToken;
        let why = check_topic(&unknown, &ViewTopic::service("web")).unwrap_err();
        assert_eq!(why, "ACL not found");
        assert!(is_allowed(
            &TokenPermissions::Unrestricted,
            &ViewTopic::Services
        ));
    }
}
