//! Converts namespace references in config entries between Consul's format and the stored format.
//!
//! Consul's format has a `Namespace` field next to each name. The stored format puts a key such as `shop/db` in the
//! name field, so that an older agent, which ignores `Namespace`, does not mistake it for `db`. The conversion does not
//! check whether a namespace exists.
//!
//! See the Consul docs, "Configuration entries".

use serde_json::{Map, Value};
use weft_proto::service_name::{ServiceName, WILDCARD, is_default, parse_namespace};

use super::authorization::EXTENSION;
use super::form::{same_name, take_text};
use super::{ConfigEntryError, Kind};

/// JSON field that holds the namespace of a stored entry outside `default`. Its presence also indicates that the
/// entry's references are already `namespace/name` keys.
pub(crate) const STORED_NAMESPACE: &str = "StoredNamespace";
const NAMESPACE: &str = "Namespace";
/// Path segment that matches every key of a map.
const EACH: &str = "*";

type JsonMembers = Map<String, Value>;

impl Kind {
    /// Returns `true` if entries of this kind can exist outside the `default` namespace. Mesh-wide kinds cannot.
    #[must_use]
    pub const fn has_namespaces(self) -> bool {
        !matches!(
            self,
            Self::ProxyDefaults
                | Self::Mesh
                | Self::JwtProvider
                | Self::ExportedServices
                | Self::KeyHistory
        )
    }

    /// Returns the paths of the fields that reference services or other entries. The paths do not include list indexes.
    const fn references(self) -> &'static [&'static str] {
        match self {
            Self::ServiceDefaults => &["UpstreamConfig.Overrides.Name"],
            Self::ServiceRouter => &[
                "Routes.Destination.Service",
                "Routes.Destination.Mirror.Service",
            ],
            Self::ServiceSplitter => &["Splits.Service"],
            Self::ServiceResolver => &[
                "Redirect.Service",
                "Failover.*.Service",
                "Failover.*.Targets.Service",
            ],
            Self::ServiceIntentions => &["Sources.Name"],
            Self::ExportedServices | Self::TerminatingGateway => &["Services.Name"],
            Self::IngressGateway => &["Listeners.Services.Name"],
            Self::ApiGateway => &[
                "Listeners.TLS.Certificates.Name",
                "FrontendTLS.Default.CACertificateRefs.Name",
                "FrontendTLS.PerPort.Validation.CACertificateRefs.Name",
            ],
            Self::HttpRoute => &[
                "Parents.Name",
                "Rules.Services.Name",
                "Rules.Filters.RequestMirrors.Service",
                "Rules.Filters.ExtAuthz.*.Target.Service.Name",
                "Rules.Services.Filters.RequestMirrors.Service",
                "Rules.Services.Filters.ExtAuthz.*.Target.Service.Name",
            ],
            Self::TcpRoute => &["Parents.Name", "Services.Name"],
            Self::Canary => &["Target.Service", "Baseline.Service"],
            Self::ProxyDefaults
            | Self::Mesh
            | Self::JwtProvider
            | Self::InlineCertificate
            | Self::FileSystemCertificate
            | Self::AcmeCertificate
            | Self::KeyHistory => &[],
        }
    }

    /// Returns `true` if references in this kind may use the wildcard namespace `*`.
    const fn allows_all_namespaces(self) -> bool {
        matches!(self, Self::ServiceIntentions | Self::ExportedServices)
    }
}

/// Converts an entry's fields from Consul's format to the stored format, and returns the entry's qualified name.
/// `requested` is the namespace to use if the entry does not specify any. Input that is already in the stored format is
/// also accepted.
pub(super) fn to_keys(
    kind: Kind,
    requested: &str,
    name: &str,
    members: &mut JsonMembers,
) -> Result<String, ConfigEntryError> {
    if let Some(Value::String(namespace)) = members.remove(STORED_NAMESPACE) {
        return Ok(ServiceName::from_key(&namespace, name).to_string());
    }
    let written = take_namespace(members)?.unwrap_or_else(|| requested.to_owned());
    let is_all = kind == Kind::ServiceIntentions && name == WILDCARD;
    let namespace = checked_namespace(&written, is_all)?;
    if !namespace.is_empty() && !kind.has_namespaces() {
        return Err(ConfigEntryError::Decode(format!(
            "{kind} applies to the whole mesh, and exists only in the namespace default"
        )));
    }
    let own = ServiceName::new(&namespace, name);
    let mut result = Ok(());
    each_reference(kind, members, &mut |reference, field| {
        if result.is_ok() {
            result = reference_to_key(kind, own, reference, field);
        }
    });
    result?;
    Ok(if name.is_empty() {
        String::new()
    } else {
        own.to_string()
    })
}

fn reference_to_key(
    kind: Kind,
    own: ServiceName<'_>,
    reference: &mut JsonMembers,
    field: &str,
) -> Result<(), ConfigEntryError> {
    let written = member(reference, NAMESPACE).and_then(|value| value.as_str().map(str::to_owned));
    // For an entry in `default`, preserve an explicit `Namespace` of `default`, because the Terraform provider expects
    // to read it back.
    if own.is_in_default() && written.as_deref().is_none_or(is_default) {
        return Ok(());
    }
    let written = take_namespace(reference)?;
    let name = member(reference, field).and_then(|value| value.as_str().map(str::to_owned));
    let name = match (name.unwrap_or_default(), &written) {
        (name, _) if !name.is_empty() => name,
        // A route, split or failover that specifies only a namespace targets the service with the entry's name in that
        // namespace.
        (_, Some(namespace)) if field == "Service" && !own.is_in(namespace) => {
            own.name().to_owned()
        }
        _ => return Ok(()),
    };
    // References inherit the entry's namespace, but only a wildcard reference can inherit the wildcard namespace.
    let own = Some(own.namespace()).filter(|own| *own != WILDCARD || name == WILDCARD);
    let target = ServiceName::parse_in(written.as_deref().or(own).unwrap_or_default(), &name);
    let is_all = kind.allows_all_namespaces() && target.name() == WILDCARD;
    let namespace = checked_namespace(target.namespace(), is_all)?;
    let key = ServiceName::new(&namespace, target.name()).key();
    reference.retain(|written, _| !same_name(written, field));
    reference.insert(field.to_owned(), key.into());
    Ok(())
}

/// Converts the fields of the entry named `own` from the stored format to Consul's format. Returns `true` if anything
/// changed.
pub(super) fn to_consul_form(kind: Kind, own: ServiceName<'_>, members: &mut JsonMembers) -> bool {
    let mut differs = !own.is_in_default();
    if differs {
        members.remove(STORED_NAMESPACE);
        members.insert("Name".to_owned(), own.name().into());
        members.insert(NAMESPACE.to_owned(), own.namespace().into());
    }
    // Like Consul, add the entry's namespace to each reference, except in a `service-resolver`, where references are
    // shown as written.
    let shows_own = !own.is_in_default() && kind != Kind::ServiceResolver;
    each_reference(kind, members, &mut |reference, field| {
        let key = reference.get(field).and_then(Value::as_str);
        let Some(key) = key.filter(|key| !key.is_empty()).map(str::to_owned) else {
            return;
        };
        let target = ServiceName::parse(&key);
        let is_own = target.namespace() == own.namespace();
        if is_own && own.is_in_default() {
            return;
        }
        differs = true;
        reference.insert(field.to_owned(), target.name().into());
        if shows_own || !is_own {
            reference.insert(NAMESPACE.to_owned(), target.namespace().into());
        }
    });
    differs
}

/// Calls `visit` for each object that references a service or entry. The second argument is the field that holds the
/// referenced name.
fn each_reference(
    kind: Kind,
    members: &mut JsonMembers,
    visit: &mut dyn FnMut(&mut JsonMembers, &str),
) {
    for path in kind.references() {
        walk(members, path, visit);
    }
    let Some(extensions) = member(members, "EnvoyExtensions") else {
        return;
    };
    for extension in objects(extensions) {
        if member(extension, "Name").is_some_and(|name| *name == EXTENSION) {
            walk(extension, "Arguments.Config.*.Target.Service.Name", visit);
        }
    }
}

fn walk(members: &mut JsonMembers, path: &str, visit: &mut dyn FnMut(&mut JsonMembers, &str)) {
    let Some((first, rest)) = path.split_once('.') else {
        return visit(members, path);
    };
    let matching = members.iter_mut();
    let matching = matching.filter(|(key, _)| first == EACH || same_name(key, first));
    for inner in matching.flat_map(|(_, value)| objects(value)) {
        walk(inner, rest, visit);
    }
}

/// Returns the value itself if it is an object, or the objects that it contains if it is a list.
fn objects(value: &mut Value) -> Vec<&mut JsonMembers> {
    match value {
        Value::Array(items) => items.iter_mut().flat_map(objects).collect(),
        other => other.as_object_mut().into_iter().collect(),
    }
}

fn member<'a>(members: &'a mut JsonMembers, name: &str) -> Option<&'a mut Value> {
    let mut all = members.iter_mut();
    all.find_map(|(key, value)| same_name(key, name).then_some(value))
}

/// Removes the `Namespace` field and returns its value, or `None` if it is absent or empty.
fn take_namespace(members: &mut JsonMembers) -> Result<Option<String>, ConfigEntryError> {
    Ok(take_text(members, NAMESPACE)?.filter(|text| !text.is_empty()))
}

fn checked_namespace(text: &str, may_be_all: bool) -> Result<String, ConfigEntryError> {
    if may_be_all && text == WILDCARD {
        return Ok(WILDCARD.to_owned());
    }
    parse_namespace(text).map_err(|error| ConfigEntryError::Decode(error.to_string()))
}

/// Returns `true` if a name in a config entry is a namespace wildcard, such as `shop/*`, or `*` for the `default`
/// namespace.
#[must_use]
pub fn is_wildcard(key: &str) -> bool {
    ServiceName::parse(key).name() == WILDCARD
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_proto::json::JsonWriter;

    use super::super::form::FieldSchema;
    use super::super::{ParsedConfigEntry, fields};
    use super::*;

    fn response(entry: &ParsedConfigEntry) -> Value {
        let mut json = JsonWriter::default();
        entry.write(&mut json);
        serde_json::from_slice(&json.into_bytes()).unwrap()
    }

    /// Returns the stored JSON and the API response for an entry. Also asserts that each parses back to the same entry.
    fn forms(written: &Value) -> (Value, Value) {
        let entry = ParsedConfigEntry::parse(written).unwrap();
        let stored = serde_json::from_str(entry.json()).unwrap();
        let shown = response(&entry);
        assert_eq!(entry.notices(), []);
        for again in [
            ParsedConfigEntry::parse(&stored),
            ParsedConfigEntry::parse(&shown),
            ParsedConfigEntry::from_response(&shown),
            ParsedConfigEntry::from_row(&entry.row()),
        ] {
            let again = again.unwrap();
            assert_eq!((&again.name, &again.body), (&entry.name, &entry.body));
            assert_eq!(again.service_name(), entry.service_name());
        }
        (stored, shown)
    }

    #[test]
    fn reference_is_stored_qualified_and_returned_with_namespace_field() {
        let split = |more: Value| {
            let mut split = json!({"Weight": 20});
            split
                .as_object_mut()
                .unwrap()
                .extend(more.as_object().unwrap().clone());
            split
        };
        let (stored, shown) = forms(
            &json!({"Kind": "service-splitter", "Name": "web", "namespace": "Shop", "Splits": [
                split(json!({"service": "v2"})),
                split(json!({"Service": "old", "Namespace": "default"})),
                split(json!({"Service": "mail/web2"})),
                split(json!({"Namespace": "mail"})),
                split(json!({})),
            ]}),
        );
        let column = |entry: &Value, field: &str| -> Value {
            let splits = entry["Splits"].as_array().unwrap().iter();
            splits.map(|split| split[field].clone()).collect()
        };
        assert_eq!(stored["Name"], "shop/web");
        assert_eq!(
            column(&stored, "Service"),
            json!(["shop/v2", "old", "mail/web2", "mail/web", null])
        );
        assert_eq!(
            (&shown["Name"], &shown["Namespace"]),
            (&json!("web"), &json!("shop"))
        );
        assert_eq!(
            column(&shown, "Service"),
            json!(["v2", "old", "web2", "web", null])
        );
        assert_eq!(
            column(&shown, "Namespace"),
            json!(["shop", "default", "mail", "mail", null])
        );
    }

    #[test]
    fn response_for_default_entry_omits_default_namespace() {
        let (stored, shown) = forms(
            &json!({"Kind": "service-intentions", "Name": "db", "Sources": [
                {"Name": "api", "Namespace": "default", "Action": "allow"},
                {"Name": "web", "Namespace": "shop", "Action": "allow"},
            ]}),
        );
        // Older agents read the stored format, and must not mistake this source for `web` in `default`.
        assert_eq!(stored["Sources"][1]["Name"], "shop/web");
        assert!(shown["Namespace"].is_null() && shown["Sources"][0]["Namespace"].is_null());
        assert_eq!(shown["Sources"][1]["Namespace"], "shop");
    }

    #[test]
    fn name_with_slash_remains_in_default_namespace() {
        let (stored, shown) = forms(&json!({"Kind": "service-defaults", "Name": "team/api"}));
        assert_eq!(
            (&stored["Name"], &shown["Name"]),
            (&json!("team/api"), &json!("team/api"))
        );
        assert!(
            ParsedConfigEntry::parse(&stored)
                .unwrap()
                .service_name()
                .is_in_default()
        );
    }

    #[test]
    fn invalid_namespace_usage_is_rejected() {
        for (entry, why) in [
            (
                json!({"Kind": "mesh", "Namespace": "shop"}),
                "only in the namespace default",
            ),
            (
                json!({"Kind": "service-defaults", "Name": "db", "Namespace": "*"}),
                "invalid namespace",
            ),
            (
                json!({"Kind": "service-defaults", "Name": "a/b", "Namespace": "shop"}),
                "slash",
            ),
            (
                json!({"Kind": "service-resolver", "Name": "db", "Redirect": {"Namespace": "a_b"}}),
                "invalid namespace",
            ),
        ] {
            let error = ParsedConfigEntry::parse(&entry).unwrap_err().to_string();
            assert!(error.contains(why), "{entry}: {error}");
        }
    }

    /// A field that is missing from `Kind::references` would always resolve to the `default` namespace.
    #[test]
    fn reference_table_covers_every_service_name_field() {
        fn paths(fields: &[FieldSchema], prefix: &str, all: &mut Vec<String>) {
            for field in fields {
                let each = if field.is_map { ".*" } else { "" };
                let path = format!("{prefix}{}{each}", field.key);
                paths(field.members, &format!("{path}."), all);
                all.extend(field.members.is_empty().then_some(path));
            }
        }
        for kind in Kind::ALL {
            let mut all = Vec::new();
            paths(fields(*kind), "", &mut all);
            let endings = [
                ".Service",
                "Service.Name",
                "Services.Name",
                "Parents.Name",
                "Sources.Name",
                "Certificates.Name",
                "Refs.Name",
                "Overrides.Name",
            ];
            let mut names: Vec<_> = all
                .into_iter()
                .filter(|path| endings.iter().any(|end| path.ends_with(end)))
                .map(|path| {
                    path.replace("HttpService", EACH)
                        .replace("GrpcService", EACH)
                })
                .collect();
            names.sort();
            names.dedup();
            let mut table = kind.references().to_vec();
            table.sort_unstable();
            assert_eq!(names, table, "{kind}");
        }
    }
}
