//! Which views an agent may have.
//!
//! What users may see of a view is decided on the agent, by their own tokens. Here only the agent's token counts. Its
//! node identity has to be enough for DNS and for the proxies of its node: it allows to read all services, and with
//! them their intentions.
//!
//! Owns: the right that each topic needs, and which namespaces a view contains.
//! Never: removes single rows from a view, because agents with the same namespaces share its content.

use std::collections::BTreeSet;

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::Kind;
use weft_catalog::prepared_query::{TemplateRegexCache, render};
use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::schema::RecordSchema;
use weft_proto::service_name::{ServiceName, WILDCARD};

use crate::token_permissions::TokenPermissions;

/// The schema of the view that an agent with these tokens gets of a topic. `of_query`: see [`namespace_of_query`].
///
/// Errors: the refusal for the first token.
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
        // An empty view of a service in a namespace would look as if it had no instances and no intentions.
        let in_default = as_name_in_default(topic, state).ok_or(why)?;
        return check(&in_default).map(|()| known.only_namespaces(BTreeSet::new()));
    }
    // The right on the name covers these, and the namespaces of a peer are not those that rules name.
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
    // The intentions for all namespaces apply to every service.
    let readable = readable.chain([WILDCARD]).chain(of_query);
    Ok(known.only_namespaces(readable.map(str::to_owned).collect()))
}

/// The namespace of the service that the topic's prepared query selects, if the query's own token reads that service.
/// Anybody may execute such a query, so the agent needs no right in the namespace to answer it by DNS.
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

/// A topic about a name such as `team/api`, with the qualified name that it has if there is no such namespace.
fn as_name_in_default(topic: &ViewTopic, state: &CatalogState) -> Option<ViewTopic> {
    // Such a name cannot be in the mesh, which the other topics are for.
    let ViewTopic::Service(key) = topic else {
        return None;
    };
    let is_in_default = !state.has_namespace(ServiceName::parse(key).namespace());
    is_in_default.then(|| ViewTopic::service(&ServiceName::new("", key).to_string()))
}

/// Checks whether the agent may have a view of the topic. Errors: text for the user.
fn check_topic(permissions: &TokenPermissions, topic: &ViewTopic) -> Result<(), String> {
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
    fn a_view_has_only_the_namespaces_that_the_agent_knows_and_may_read() {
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
