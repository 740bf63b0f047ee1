//! Parses the `weft.*` labels of a container.
//!
//! Parsing is strict: one invalid label invalidates all labels, because the invalid label may have been intended to
//! restrict access.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_base::nearest_name;
use weft_capture::CaptureRules;
use weft_config::definition::{CONTAINER_META, PROJECT_META, PUBLISHED_META};
use weft_proto::service_name::{ServiceName, WILDCARD, parse_namespace};
use weft_proto::service_scope::{SCOPE_META, ServiceScope};

use crate::placement::namespace_of;

const PREFIX: &str = "weft.";
const META: &str = "weft.meta.";
const MESH: &str = "weft.mesh";
const COMMON_LABELS: [&str; 8] = [
    "weft.service",
    "weft.port",
    "weft.tags",
    "weft.shared",
    "weft.check.http",
    "weft.check.tcp",
    "weft.check.interval",
    MESH,
];
const MESH_LABELS: [&str; 8] = [
    "weft.allow",
    "weft.audit",
    "weft.public",
    "weft.exclude",
    "weft.protocol",
    "weft.route",
    "weft.gateway",
    "weft.scope",
];
const PROTOCOLS: [&str; 4] = ["tcp", "http", "http2", "grpc"];

type Labels = BTreeMap<String, String>;

/// A service that a container declares through its labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LabelledService {
    pub(crate) name: String,
    /// Instance ID. If `None`, the ID is derived from the container name.
    pub(crate) id: Option<String>,
    /// The port inside the container. If `None`, a port exposed by the image is used.
    pub(crate) port: Option<u16>,
    pub(crate) tags: Vec<String>,
    pub(crate) meta: BTreeMap<String, String>,
    pub(crate) is_udp: bool,
    pub(crate) checks: LabelledChecks,
    /// Warnings about settings that have no effect.
    pub(crate) warnings: Vec<String>,
    /// True if the service is not owned by a project, and is therefore registered in `default`.
    pub(crate) is_shared: bool,
    pub(crate) scope: Option<ServiceScope>,
    /// Capture rules and declared config entries. `None` if the service is not in the mesh.
    pub(crate) mesh: Option<(CaptureRules, DeclaredEntries)>,
}

/// Checks that the agent runs in addition to the container's `HEALTHCHECK`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LabelledChecks {
    pub(crate) http_path: Option<String>,
    pub(crate) https_path: Option<String>,
    pub(crate) skips_verification: bool,
    pub(crate) has_tcp: bool,
    pub(crate) interval: Option<String>,
    pub(crate) timeout: Option<String>,
}

/// Cluster-wide configuration that labels declare for a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeclaredEntries {
    /// The exclusive list of allowed callers. `None` if `weft.allow` is not set.
    pub(crate) allowed: Option<Vec<String>>,
    /// True if calls from other callers are only recorded rather than denied.
    pub(crate) is_audited: bool,
    pub(crate) protocol: Option<String>,
    /// Host name and path prefix of the route. An empty host name matches all hosts.
    pub(crate) route: Option<(String, String)>,
    pub(crate) gateway: Option<String>,
}

/// Returns `true` if the labels enable the mesh, or appear to be intended to enable it.
pub(crate) fn requests_mesh(labels: &Labels) -> bool {
    match labels.get(MESH) {
        Some(value) => value != "false",
        None => labels
            .keys()
            .filter_map(|name| closest_label(name))
            .any(|name| name == MESH || MESH_LABELS.contains(&name)),
    }
}

/// Returns the known label that `name` matches, tolerating small misspellings.
fn closest_label(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    // Tolerate fewer edits without the `weft.` prefix, because third-party labels such as `web.port` are similar to
    // weft's labels.
    let edits_max = if name.starts_with(PREFIX) { 2 } else { 1 };
    nearest_name(
        &name,
        COMMON_LABELS
            .iter()
            .chain(&MESH_LABELS)
            .map(|known| (known, *known)),
        edits_max,
    )
    .filter(|_| !name.starts_with(META))
}

/// Parses a container's labels. Returns `None` if the container has no weft labels.
pub(crate) fn parse(labels: &Labels) -> Result<Option<LabelledService>, String> {
    let ours: Vec<_> = labels
        .keys()
        .filter(|name| name.starts_with(PREFIX) || closest_label(name).is_some())
        .collect();
    if let Some(name) = ours
        .iter()
        .find(|name| !name.starts_with(META) && closest_label(name) != Some(name))
    {
        return Err(match closest_label(name) {
            Some(known) => format!("there is no label {name}; did you mean {known}?"),
            None => format!("there is no label {name}"),
        });
    }
    if let Some(key) = [PROJECT_META, CONTAINER_META, SCOPE_META, PUBLISHED_META]
        .iter()
        .find(|key| labels.contains_key(&format!("{META}{key}")))
    {
        return Err(format!("weft sets the metadata {key} itself"));
    }
    let get = |name: &str| labels.get(name).map(|value| value.trim().to_owned());
    let is_in_mesh = flag(labels, MESH)?;
    if ours.is_empty() || (ours == [MESH] && !is_in_mesh) {
        return Ok(None);
    }
    if let Some(name) = MESH_LABELS
        .iter()
        .find(|name| !is_in_mesh && labels.contains_key(**name))
    {
        return Err(format!("{name} needs weft.mesh=true"));
    }
    let name = get("weft.service")
        .or_else(|| get("com.docker.compose.service").map(|name| without_dots(&name)))
        .ok_or("the label weft.service is missing")?;
    Ok(Some(LabelledService {
        name: service_name("weft.service", &name)?,
        id: None,
        port: get("weft.port")
            .map(|text| port("weft.port", &text))
            .transpose()?,
        tags: list(labels.get("weft.tags")),
        meta: labels
            .iter()
            .filter_map(|(name, value)| Some((name.strip_prefix(META)?.to_owned(), value.clone())))
            .collect(),
        is_udp: false,
        checks: LabelledChecks {
            http_path: get("weft.check.http"),
            has_tcp: flag(labels, "weft.check.tcp")?,
            interval: get("weft.check.interval"),
            ..LabelledChecks::default()
        },
        warnings: Vec::new(),
        is_shared: flag(labels, "weft.shared")?,
        scope: get("weft.scope")
            .map(|text| text.parse().map_err(|why| format!("weft.scope: {why}")))
            .transpose()?,
        mesh: if is_in_mesh {
            Some((capture_rules(labels)?, declared_entries(labels)?))
        } else {
            None
        },
    }))
}

fn capture_rules(labels: &Labels) -> Result<CaptureRules, String> {
    let public = list(labels.get("weft.public"));
    let mut rules = CaptureRules {
        public_ports: public
            .iter()
            .map(|text| port("weft.public", text))
            .collect::<Result<_, _>>()?,
        ..CaptureRules::default()
    };
    for text in list(labels.get("weft.exclude")) {
        match (
            text.parse(),
            text.parse::<IpNet>()
                .or_else(|_| text.parse::<IpAddr>().map(IpNet::from)),
        ) {
            (Ok(port), _) => rules.excluded_ports.push(port),
            (_, Ok(network)) => rules.excluded_networks.push(network),
            _ => {
                return Err(format!(
                    "weft.exclude: {text:?} is neither a port nor a network"
                ));
            }
        }
    }
    Ok(rules)
}

fn declared_entries(labels: &Labels) -> Result<DeclaredEntries, String> {
    let caller = |text: &String| match text.strip_suffix(WILDCARD) {
        Some("" | "*/") => Ok(text.clone()),
        _ => reference("weft.allow", text, true),
    };
    let allowed = labels
        .get("weft.allow")
        .map(|text| list(Some(text)).iter().map(caller).collect())
        .transpose()?;
    let protocol = labels.get("weft.protocol").cloned();
    if let Some(other) = protocol
        .as_ref()
        .filter(|name| !PROTOCOLS.contains(&name.as_str()))
    {
        return Err(format!(
            "weft.protocol: {other:?} is not one of {}",
            PROTOCOLS.join(", ")
        ));
    }
    let route = match labels.get("weft.route").map(|text| text.trim()) {
        Some(text) if text.is_empty() || text.contains([':', ',', ' ']) => {
            return Err(format!(
                "weft.route: {text:?} is not HOST, /PATH or HOST/PATH"
            ));
        }
        Some(text) => Some(text.split_once('/').map_or_else(
            || (text.to_owned(), "/".to_owned()),
            |(host, path)| (host.to_owned(), format!("/{path}")),
        )),
        None if labels.contains_key("weft.gateway") => {
            return Err("weft.gateway needs weft.route".to_owned());
        }
        None => None,
    };
    let gateway = labels
        .get("weft.gateway")
        .map(|name| reference("weft.gateway", name, false))
        .transpose()?;
    Ok(DeclaredEntries {
        allowed,
        is_audited: flag(labels, "weft.audit")?,
        protocol,
        route,
        gateway,
    })
}

/// Parses a service reference of the form `NAME` or `NAMESPACE/NAME`. The namespace may also be given as a Compose
/// project name with underscores.
fn reference(label: &str, text: &str, may_be_all: bool) -> Result<String, String> {
    let parsed = ServiceName::parse(text);
    let name = match parsed.name() {
        WILDCARD if may_be_all => WILDCARD.to_owned(),
        name => service_name(label, &without_dots(name))?,
    };
    if parsed.name() == text {
        return Ok(name);
    }
    let written = service_name(label, parsed.namespace())?;
    match parse_namespace(&written) {
        Ok(_) => Ok(format!("{written}/{name}")),
        Err(_) => Ok(format!("{}/{name}", namespace_of(&written))),
    }
}

/// Replaces dots with hyphens. Compose service names may contain dots, but DNS labels and mesh certificates may not.
pub(crate) fn without_dots(name: &str) -> String {
    name.replace('.', "-")
}

pub(crate) fn service_name(label: &str, name: &str) -> Result<String, String> {
    if !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    {
        Ok(name.to_ascii_lowercase())
    } else {
        Err(format!(
            "{label}: {name:?} is not a name of letters, digits, - and _"
        ))
    }
}

fn flag(labels: &Labels, name: &str) -> Result<bool, String> {
    labels.get(name).map_or(Ok(false), |text| {
        text.to_ascii_lowercase()
            .parse()
            .map_err(|_| format!("{name}: {text:?} is neither true nor false"))
    })
}

fn port(label: &str, text: &str) -> Result<u16, String> {
    text.parse()
        .ok()
        .filter(|port| *port != 0)
        .ok_or_else(|| format!("{label}: {text:?} is not a port"))
}

/// Splits a comma-separated list into trimmed, non-empty items.
pub(crate) fn list(text: Option<&String>) -> Vec<String> {
    let items = text
        .into_iter()
        .flat_map(|text| text.split(','))
        .map(str::trim);
    items
        .filter(|item| !item.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Builds labels from space-separated pairs such as `weft.port=80`.
#[cfg(test)]
pub(crate) fn written(words: &str) -> Labels {
    words
        .split(' ')
        .filter_map(|word| word.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_labels_are_reported_and_mesh_labels_fail_closed() {
        for (words, error, is_closed) in [
            (
                "weft.service=a weft.mseh=true",
                "did you mean weft.mesh?",
                true,
            ),
            (
                "weft.service=a wetf.mesh=true",
                "did you mean weft.mesh?",
                true,
            ),
            (
                "weft.service=a Weft.Mesh=true",
                "did you mean weft.mesh?",
                true,
            ),
            (
                "weft.service=a weft.mesh=ture",
                "neither true nor false",
                true,
            ),
            (
                "weft.service=a weft.allow=b",
                "weft.allow needs weft.mesh=true",
                true,
            ),
            (
                "weft.service=a weft.mesh=true weft.alow=b",
                "did you mean weft.allow?",
                true,
            ),
            (
                "weft.service=a weft.mesh=true weft.route=http://a/",
                "is not HOST",
                true,
            ),
            (
                "weft.service=a weft.mesh=true weft.exclude=a",
                "neither a port nor a network",
                true,
            ),
            (
                "weft.service=a weft.mesh=true weft.scope=local",
                "weft.scope: \"local\" is not one of",
                true,
            ),
            ("weft.mesh=true", "weft.service is missing", true),
            ("weft.service=a weft.port=0", "is not a port", false),
            ("weft.service=a weft.meta.weft-project=b", "itself", false),
            ("weft.service=a/b", "is not a name", false),
            (
                "weft.service=a weft.colour=red",
                "there is no label weft.colour",
                false,
            ),
        ] {
            let labels = written(words);
            let found = parse(&labels).unwrap_err();
            assert!(found.contains(error), "{words}: {found}");
            assert_eq!(requests_mesh(&labels), is_closed, "{words}");
        }
    }

    #[test]
    fn allow_label_accepts_namespace_qualified_callers() {
        let allowed = |text: &str| {
            Some(
                declared_entries(&written(&format!("weft.allow={text}")))
                    .ok()?
                    .allowed?
                    .join(","),
            )
        };
        assert_eq!(
            allowed("Web,*,Shop/Web,shop/*,*/*,default/web,my_shop/web,my--shop/*").unwrap(),
            "web,*,shop/web,shop/*,*/*,default/web,my--shop/web,my--shop/*"
        );
        for text in ["*/web", "/web", "shop/", "a/b/c", "a.b/web", "web*"] {
            assert_eq!(allowed(text), None, "{text}");
        }
    }

    #[test]
    fn dots_in_compose_service_name_are_replaced_with_hyphens() {
        let labels = written(
            "com.docker.compose.service=laravel.test weft.mesh=true weft.allow=queue.worker",
        );
        let service = parse(&labels).unwrap().unwrap();
        assert_eq!(service.name, "laravel-test");
        assert_eq!(service.mesh.unwrap().1.allowed.unwrap(), ["queue-worker"]);
    }

    #[test]
    fn unrelated_labels_are_ignored() {
        for words in [
            "",
            "web.port=80 test.mesh=true",
            "weft.mesh=false",
            "com.docker.compose.service=db",
        ] {
            assert_eq!(
                (parse(&written(words)), requests_mesh(&written(words))),
                (Ok(None), false),
                "{words}"
            );
        }
    }

    #[test]
    fn service_name_defaults_to_compose_name_and_empty_allow_list_is_kept() {
        let service = parse(&written(
            "com.docker.compose.service=DB weft.mesh=true weft.allow= \
             weft.route=shop.example/api/v1 weft.meta.mesh=a",
        ))
        .unwrap()
        .unwrap();
        let (_, entries) = service.mesh.unwrap();
        assert_eq!(
            (service.name.as_str(), service.meta["mesh"].as_str()),
            ("db", "a")
        );
        assert_eq!(entries.allowed, Some(Vec::new()));
        assert_eq!(
            entries.route,
            Some(("shop.example".to_owned(), "/api/v1".to_owned()))
        );
    }
}
