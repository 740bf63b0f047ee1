//! Determines which topics an agent may subscribe to, and which namespaces its views contain.
//!
//! Only the agent's tokens are checked here. The agent filters views for its users, based on their tokens. A node
//! identity must be sufficient for DNS and for the node's proxies: it grants read access to all services and their
//! intentions.
//!
//! Individual rows are never filtered out, because agents with the same namespaces share a view's content.

use std::collections::BTreeSet;

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::Kind;
use weft_catalog::prepared_query::{TemplateRegexCache, render};
use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::schema::RecordSchema;
use weft_proto::service_name::{ServiceName, WILDCARD};

use crate::token_permissions::TokenPermissions;

/// Returns the schema of the view of `topic` that these tokens allow. For `of_query`, see [`namespace_of_query`].
///
/// If all tokens are denied, returns the error for the first token.
pub(super) fn permitted_schema(
    tokens: impl Iterator<Item = TokenPermissions> + Clone,
    state: &CatalogState,
    topic: &ViewTopic,
    known: &RecordSchema,
    of_query: Option<&str>,
) -> Result<RecordSchema, String> {
    let check = |topic: &ViewTopic| {
        let mut results = tokens.clone().map(|token| check_topic(&token, topic));
        let first = results.next().unwrap_or(Err(String::new()));
        first.or_else(|why| results.find(Result::is_ok).unwrap_or(Err(why)))
    };
    if let Err(why) = check(topic) {
        // Deny a service in an unreadable namespace instead of sending an empty view, which would suggest that it has
        // no instances or intentions.
        let in_default = as_name_in_default(topic, state).ok_or(why)?;
        return check(&in_default).map(|()| known.only_namespaces(BTreeSet::new()));
    }
    // These topics need no namespace filter. The permission on the name already covers them, and ACL rules do not apply
    // to a peer's namespaces.
    let is_named = matches!(
        topic,
        ViewTopic::Service(_)
            | ViewTopic::Connect(_)
            | ViewTopic::Ingress(_)
            | ViewTopic::ConfigEntry(..)
            | ViewTopic::Peer(..)
    );
    if is_named {
        return Ok(known.clone());
    }
    let tokens: Vec<_> = tokens.collect();
    let reads = |namespace: &str| {
        let mut tokens = tokens.iter();
        tokens.any(|token| token.may_read_all_in(namespace, AclResource::Service))
    };
    if reads(WILDCARD) {
        return Ok(known.clone());
    }
    let trace = ReadTrace::off();
    let namespaces = state.read(&trace).namespaces().rows.into_iter();
    let readable = namespaces
        .map(|row| row.name.as_str())
        .filter(|name| reads(name));
    // Always include the wildcard namespace, because its intentions apply to every service.
    let readable = readable.chain([WILDCARD]).chain(of_query);
    Ok(known.only_namespaces(readable.map(str::to_owned).collect()))
}

/// Returns the namespace of the service that a prepared query selects, if the query's own token may read that service.
///
/// Any client may execute such a query, so the agent needs no permission in that namespace to serve it over DNS.
pub(super) fn namespace_of_query(
    topic: &ViewTopic,
    state: &CatalogState,
    expressions: &TemplateRegexCache,
    permissions: impl FnOnce(&str) -> TokenPermissions,
) -> Option<String> {
    let ViewTopic::Query(name) = topic else {
        return None;
    };
    let trace = ReadTrace::off();
    let query = state.read(&trace).find_prepared_query(name);
    let query = query.filter(|query| !query.token.is_empty() && query.service.contains('/'))?;
    let query = render(query, name, expressions).ok()?;
    let service = ServiceName::parse(&query.service);
    let is_readable = !service.is_in_default()
        && permissions(&query.token).allows(AclResource::Service, &query.service, AclAccess::Read);
    is_readable.then(|| service.namespace().to_ascii_lowercase())
}

/// Reinterprets a service topic such as `team/api` as a name in the `default` namespace, if the namespace `team` does
/// not exist.
fn as_name_in_default(topic: &ViewTopic, state: &CatalogState) -> Option<ViewTopic> {
    // Only service topics qualify. The other topics are for the mesh, which does not allow names with a slash.
    let ViewTopic::Service(key) = topic else {
        return None;
    };
    let is_in_default = !state.has_namespace(ServiceName::parse(key).namespace());
    is_in_default.then(|| ViewTopic::service(&ServiceName::new("", key).to_string()))
}

/// Checks that the agent may subscribe to the topic. The error is a user-facing message.
fn check_topic(permissions: &TokenPermissions, topic: &ViewTopic) -> Result<(), String> {
    match missing_permission(permissions, topic) {
        None => Ok(()),
        Some((resource, name)) => Err(permissions.refusal(resource, &name, AclAccess::Read)),
    }
}

/// Returns the read permission that the agent lacks for a topic, or `None` if the topic is allowed. An empty name
/// represents all resources of that kind.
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
        // A prepared query may select any service. It is sent without its token's secret, so no separate query
        // permission is needed.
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
        // JWT providers contain only public keys, and the proxies on every node need them to verify tokens.
        ViewTopic::ConfigEntry(kind, _) if **kind == *Kind::JwtProvider.as_str() => {
            all(AclResource::Service)
        }
        ViewTopic::ConfigEntry(kind, name) => match read_resource(kind) {
            Some(AclResource::Mesh) => one(AclResource::Mesh, ""),
            Some(resource) => one(resource, name),
            None => return None,
        },
        // The proxies on every node need the list of peers that may call their services.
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

/// Returns the ACL resource that protects config entries of this kind, or `None` if every agent may read them.
fn read_resource(kind: &str) -> Option<AclResource> {
    match Kind::parse(kind) {
        Ok(kind) => kind.read_resource(),
        // Unreachable in practice, because topics with an unknown kind are rejected earlier.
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
    fn node_identity_allows_dns_and_mesh_topics() {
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
    fn view_contains_only_supported_and_readable_namespaces() {
        let mut catalog = weft_catalog::Catalog::new();
        for name in ["shop", "mail"] {
            catalog.apply_accepted(v1::stamped::Command::Namespace(v1::NamespaceCommand {
                verb: v1::NamespaceVerb::Create.into(),
                namespace: Some(v1::Namespace {
                    name: name.to_owned(),
                    ..v1::Namespace::default()
                }),
            }));
        }
        let node = identity::node_rules("n1");
        let web = identity::service_rules("shop/web");
        let namespaces = |rules: &[&Vec<v1::AclRule>], topic: ViewTopic, known: RecordSchema| {
            let tokens = rules.iter().map(|rules| holder_of((*rules).clone()));
            let schema = permitted_schema(tokens, catalog.state(), &topic, &known, None).ok()?;
            Some(["shop", "mail"].map(|name| schema.has_namespace(name)))
        };
        let current = RecordSchema::default;
        let older = || RecordSchema::of_agent(&Default::default());
        assert_eq!(
            namespaces(&[&node], ViewTopic::Services, current()),
            Some([false, false])
        );
        assert_eq!(
            namespaces(&[&node, &web], ViewTopic::Services, current()),
            Some([true, false])
        );
        assert_eq!(
            namespaces(&[&node, &web], ViewTopic::Services, older()),
            Some([false, false])
        );
        assert_eq!(
            namespaces(&[&node], ViewTopic::service("shop/db"), current()),
            None
        );
        assert_eq!(
            namespaces(&[&node], ViewTopic::service("team/api"), current()),
            Some([false, false])
        );
    }

    #[test]
    fn token_without_rules_allows_only_public_topics() {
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
