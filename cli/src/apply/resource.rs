//! Converts consul-k8s custom resources to config entries.
//!
//! A resource's `spec` has the same fields as the config entry, except for the kind, name and namespace, which are read
//! from other parts of the resource.

use weft_catalog::config_entry::Kind;
use weft_catalog::config_entry::form::same_name;
use weft_config::hcl::tree::{HclEntry, HclNode, HclValue, SourceSpan};
use weft_config::{AgentConfigProblem, ProblemCode};

use super::files::nearest_kind;
use crate::object_file::{member_text, unknown_key};

const API_VERSION: &str = "consul.hashicorp.com/v1alpha1";
/// Maps Kubernetes resource kinds to config entry kinds.
const KINDS: [(&str, Kind); 11] = [
    ("ExportedServices", Kind::ExportedServices),
    ("IngressGateway", Kind::IngressGateway),
    ("JWTProvider", Kind::JwtProvider),
    ("Mesh", Kind::Mesh),
    ("ProxyDefaults", Kind::ProxyDefaults),
    ("ServiceDefaults", Kind::ServiceDefaults),
    ("ServiceIntentions", Kind::ServiceIntentions),
    ("ServiceResolver", Kind::ServiceResolver),
    ("ServiceRouter", Kind::ServiceRouter),
    ("ServiceSplitter", Kind::ServiceSplitter),
    ("TerminatingGateway", Kind::TerminatingGateway),
];
/// Allowed top-level keys of a resource. `status` is accepted because `kubectl get` prints it.
const RESOURCE_KEYS: [&str; 5] = ["apiVersion", "kind", "metadata", "spec", "status"];
/// Fields of the Kubernetes `ObjectMeta` type. Only `name` and `namespace` are used.
const METADATA_KEYS: [&str; 15] = [
    "annotations",
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "finalizers",
    "generateName",
    "generation",
    "labels",
    "managedFields",
    "name",
    "namespace",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// The config entry that a resource describes.
pub(super) struct ResourceEntry {
    pub(super) kind: Kind,
    pub(super) name: String,
    /// The entry's fields, including `Namespace` if the spec sets it.
    pub(super) body: HclNode,
    /// `metadata.namespace`; empty if it is not set.
    pub(super) kubernetes_namespace: String,
    pub(super) span: SourceSpan,
}

/// Returns the items of a `kind: List` resource, which `kubectl get` prints for multiple resources.
pub(super) fn list_items(resource: &HclNode) -> Option<&[HclNode]> {
    resource.member("apiVersion")?;
    let kind = member_text(resource, "kind").ok()?;
    let items = resource
        .member("items")
        .filter(|_| kind.ends_with("List"))?;
    Some(items.node.items())
}

/// Returns `true` if a resource appears to be a config entry, even if it contains typos.
pub(super) fn resembles_entry(resource: &HclNode) -> bool {
    let text = |name| member_text(resource, name).unwrap_or_default();
    text("apiVersion").starts_with("consul.") || nearest_kind(&text("kind")).is_some()
}

/// Converts a resource to a config entry. For an unrelated resource such as a Deployment, the returned problem is only
/// a warning.
pub(super) fn convert(resource: &HclNode) -> Result<ResourceEntry, AgentConfigProblem> {
    let kind = entry_kind(resource)?;
    check_keys(resource, &RESOURCE_KEYS)?;
    let metadata = object_member(resource, "metadata")?;
    check_keys(&metadata, &METADATA_KEYS)?;
    member_text(&metadata, "name")?;
    let spec = object_member(resource, "spec")?;
    if let Some(entry) = spec.member("kind").or_else(|| spec.member("name")) {
        let message = format!("spec must not have {:?}; the resource sets it", entry.key);
        return Err(invalid(message, &entry.span));
    }
    let mut fields: Vec<HclEntry> = spec.members().cloned().collect();
    let name = match kind {
        // Consul ignores the name of a Mesh resource and always stores the entry as `mesh`.
        Kind::Mesh => String::new(),
        Kind::ServiceIntentions => {
            let destination = object_member(&spec, "destination")?;
            check_keys(&destination, &["name", "namespace"])?;
            fields.retain(|field| !same_name(&field.key, "destination"));
            fields.extend(destination.member("namespace").cloned());
            required_name(&destination, "spec.destination")?
        }
        _ => required_name(&metadata, "metadata")?,
    };
    Ok(ResourceEntry {
        kind,
        name,
        body: spec.with_value(HclValue::Object(fields.into_iter().collect())),
        kubernetes_namespace: member_text(&metadata, "namespace")?,
        span: key_span(resource, "kind").clone(),
    })
}

fn entry_kind(resource: &HclNode) -> Result<Kind, AgentConfigProblem> {
    let version = member_text(resource, "apiVersion")?;
    let name = member_text(resource, "kind")?;
    let span = key_span(resource, "kind");
    if !name.is_empty() && !resembles_entry(resource) {
        let message = format!("skipped the Kubernetes {name}: it is not a config entry");
        return Err(AgentConfigProblem::new(ProblemCode::Advice, message).at(span));
    }
    let Some((_, kind)) = KINDS.into_iter().find(|(known, _)| *known == name) else {
        let known = KINDS.map(|(known, _)| known).join(", ");
        let message = format!("the Kubernetes kind {name:?} is not one of {known}");
        return Err(invalid(message, span).hint("apply other resources with kubectl"));
    };
    if version != API_VERSION {
        let message = format!("apiVersion of {name} must be {API_VERSION}, not {version:?}");
        return Err(invalid(message, key_span(resource, "apiVersion")));
    }
    Ok(kind)
}

/// Returns the field `name`, which must be a map. A missing field is treated as an empty map.
fn object_member(parent: &HclNode, name: &str) -> Result<HclNode, AgentConfigProblem> {
    match parent.member(name) {
        Some(entry) if entry.node.as_object().is_some() => Ok(entry.node.clone()),
        Some(entry) if entry.node.value != HclValue::Null => {
            let message = format!("{name} must be a map, not {}", entry.node.type_name());
            Err(AgentConfigProblem::new(ProblemCode::WrongType, message).at(&entry.span))
        }
        _ => Ok(parent.with_value(HclValue::Object(Default::default()))),
    }
}

fn check_keys(node: &HclNode, known: &[&str]) -> Result<(), AgentConfigProblem> {
    unknown_key(node, known).map_or(Ok(()), Err)
}

fn required_name(node: &HclNode, path: &str) -> Result<String, AgentConfigProblem> {
    let name = member_text(node, "name")?;
    if name.is_empty() {
        return Err(invalid(format!("{path}.name is missing"), &node.span));
    }
    Ok(name)
}

fn key_span<'a>(node: &'a HclNode, name: &str) -> &'a SourceSpan {
    node.member(name).map_or(&node.span, |entry| &entry.span)
}

fn invalid(message: String, span: &SourceSpan) -> AgentConfigProblem {
    AgentConfigProblem::new(ProblemCode::BadValue, message).at(span)
}
