//! The gateway of `docker.acme_email`: its entry, with a listener and a certificate for each host name of a route.
//!
//! Host names do not share a certificate, so one with a wrong DNS record does not hold up the others. All agents with the setting share
//! the gateway: each adds its own host names, and removes those that no route in the cluster uses.
//!
//! Never: changes an entry without the mark of labels, or a listener that exists.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use http::Uri;
use serde_json::{Value, json};
use weft_config::definition::LABELS_GATEWAY;
use weft_config::runtime::DockerAcmeConfig;

use crate::api::{AgentHttpApi, in_path};
use crate::entries::{META_MARK, is_from_labels, operation, read, send};

const CERTIFICATE: &str = "acme-certificate";
/// Key in the metadata of a certificate; the value is the settings that it was written with.
const SETTINGS_META: &str = "weft-acme";

/// Domains that are not in the public DNS, so that public authorities refuse their names: special-use domains (RFC 6761, 6762,
/// 8375 and 9476), those that ICANN does not delegate, and customary ones of private networks (RFC 6762, appendix G).
const PRIVATE_DOMAINS: [&str; 15] = [
    "alt",
    "consul",
    "corp",
    "home",
    "home.arpa",
    "internal",
    "intranet",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "mail",
    "private",
    "svc",
    "test",
];
/// Domains of the directories of public authorities. Any other directory may be a private authority.
const PUBLIC_AUTHORITIES: [&str; 4] = ["letsencrypt.org", "pki.goog", "ssl.com", "zerossl.com"];

/// The listener for HTTPS to which a route for `host` is bound; `None`: the host cannot get a certificate, and is served by HTTP.
///
/// `acme` is `None` on an agent that only uses the gateway of other agents.
pub(crate) async fn route_listener(
    api: &dyn AgentHttpApi,
    acme: Option<&DockerAcmeConfig>,
    host: &str,
) -> Result<Option<String>, String> {
    let Some(name) = listener_name(host) else {
        return Ok(None);
    };
    let is_refused = acme.is_some_and(|acme| is_public_authority(&acme.directory))
        && is_in_any_domain(host, &PRIVATE_DOMAINS);
    if !is_refused || has_certificate_of_operator(api, &name).await? {
        return Ok(Some(name));
    }
    tracing::warn!(
        route.host = host,
        "public certificate authorities refuse this host name, so its route is served without TLS; docker.acme_directory can name a private authority"
    );
    Ok(None)
}

/// Whether an operator has written the `acme-certificate` of this name, or has given the listener another certificate.
async fn has_certificate_of_operator(api: &dyn AgentHttpApi, name: &str) -> Result<bool, String> {
    let certificate = read(api, &format!("{CERTIFICATE}/{}", in_path(name)), false).await?;
    if !certificate.is_null() && !is_from_labels(&certificate) {
        return Ok(true);
    }
    let gateway = read(api, &format!("api-gateway/{LABELS_GATEWAY}"), false).await?;
    Ok(items(&gateway["Listeners"])
        .filter(|listener| listener["Name"] == name)
        .flat_map(|listener| items(&listener["TLS"]["Certificates"]))
        .any(|reference| reference["Kind"] != CERTIFICATE || reference["Name"] != name))
}

/// An empty `directory` is that of Let's Encrypt.
fn is_public_authority(directory: &str) -> bool {
    let url = directory.parse::<Uri>().ok();
    let host = url.as_ref().and_then(Uri::host);
    directory.is_empty() || host.is_some_and(|host| is_in_any_domain(host, &PUBLIC_AUTHORITIES))
}

fn is_in_any_domain(host: &str, domains: &[&str]) -> bool {
    let host = format!(".{}", host.trim_end_matches('.').to_ascii_lowercase());
    domains
        .iter()
        .any(|domain| host.ends_with(&format!(".{domain}")))
}

/// The name of the listener and of the certificate for a host; `None`: not even a private authority issues a certificate for the host.
pub(crate) fn listener_name(host: &str) -> Option<String> {
    let host = host.to_ascii_lowercase();
    let is_local =
        !host.contains('.') || host.ends_with(".localhost") || host.parse::<IpAddr>().is_ok();
    (!is_local).then(|| format!("{LABELS_GATEWAY}-{host}"))
}

/// Brings the gateway in line with the routes, which are written already. `hosts`: those of this agent's containers. Returns why some of
/// them get no certificate.
pub(crate) async fn write(
    api: &dyn AgentHttpApi,
    acme: &DockerAcmeConfig,
    hosts: &BTreeSet<String>,
) -> Result<BTreeMap<String, String>, String> {
    // Read before the routes: if another agent adds a route and its listener after that, the index of the write is outdated.
    let stored = read(api, &format!("api-gateway/{LABELS_GATEWAY}"), false).await?;
    let routes = read(api, "http-route?ns=*", false).await?;
    let certificates = read(api, CERTIFICATE, false).await?;
    let parents = items(&routes).flat_map(|route| items(&route["Parents"]));
    let used: BTreeSet<_> = parents
        .filter_map(|parent| parent["SectionName"].as_str())
        .collect();
    let mut gateway = if stored.is_null() {
        new_gateway()
    } else {
        stored.clone()
    };
    let mut listeners: Vec<_> = items(&gateway["Listeners"]).cloned().collect();
    let mut problems = BTreeMap::new();
    for host in hosts {
        let Some(name) = listener_name(host).filter(|name| used.contains(name.as_str())) else {
            continue;
        };
        let has_listener = listeners.iter().any(|one| one["Name"] == name);
        let written = if has_listener || is_from_labels(&gateway) {
            let was = items(&certificates).find(|one| one["Name"] == name);
            let change = certificate_change(acme, &name, host, was.unwrap_or(&Value::Null));
            send(api, LABELS_GATEWAY, Vec::from_iter(change)).await
        } else {
            Err(format!(
                "the api-gateway {LABELS_GATEWAY} was not created from labels: delete it, or add \
                 a listener {name}"
            ))
        };
        match written {
            Ok(()) if has_listener => {}
            Ok(()) => listeners.push(json!({"Name": name, "Hostname": host.to_ascii_lowercase(), "Port": 443, "Protocol": "http",
                "TLS": {"Certificates": [{"Kind": CERTIFICATE, "Name": name}]}})),
            Err(why) => _ = problems.insert(host.clone(), why),
        }
    }
    let mut operations = Vec::new();
    for certificate in items(&certificates).filter(|one| is_from_labels(one)) {
        let name = certificate["Name"].as_str().unwrap_or_default();
        if !used.contains(name) && listeners.iter().any(|one| one["Name"] == name) {
            listeners.retain(|one| one["Name"] != name);
            operations.push(operation(
                "delete",
                json!({"Kind": CERTIFICATE, "Name": name}),
                certificate,
            ));
        }
    }
    gateway["Listeners"] = listeners.into();
    if gateway != stored && is_from_labels(&gateway) {
        operations.insert(0, operation("set", gateway, &stored));
        send(api, LABELS_GATEWAY, operations).await?;
    }
    Ok(problems)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn new_gateway() -> Value {
    let (key, value) = META_MARK;
    json!({"Kind": "api-gateway", "Name": LABELS_GATEWAY, "Meta": {key: value, "weft-https-redirect": "true"},
        "Listeners": [{"Name": "http", "Port": 80, "Protocol": "http"}]})
}

/// `None`: the stored certificate has these settings, or is an operator's.
fn certificate_change(
    acme: &DockerAcmeConfig,
    name: &str,
    host: &str,
    stored: &Value,
) -> Option<Value> {
    let (key, value) = META_MARK;
    let settings = format!("{} {} {}", acme.email, acme.directory, acme.ca_file);
    let is_outdated = is_from_labels(stored) && stored["Meta"][SETTINGS_META] != settings;
    let entry = json!({"Kind": CERTIFICATE, "Name": name, "Hostnames": [host], "Contacts": [acme.email],
        "Directory": acme.directory, "DirectoryCAFile": acme.ca_file, "Meta": {key: value, SETTINGS_META: settings}});
    (stored.is_null() || is_outdated).then(|| operation("set", entry, stored))
}
