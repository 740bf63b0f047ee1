//! Manages the gateway entry for `docker.acme_email`, with one listener and one certificate per route host name.
//!
//! Each host name has its own certificate, so that a wrong DNS record for one host does not block the other hosts. All
//! agents with this setting share the gateway. Each agent adds its own host names and removes host names that no route
//! in the cluster uses.
//!
//! Entries that were not generated from labels are never modified, and neither are existing listeners.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use http::Uri;
use serde_json::{Value, json};
use weft_config::definition::LABELS_GATEWAY;
use weft_config::runtime::DockerAcmeConfig;

use crate::api::{AgentHttpApi, in_path};
use crate::config_api::{META_MARK, is_from_labels, operation, read, send};

const CERTIFICATE: &str = "acme-certificate";
/// Certificate metadata key that stores the ACME settings with which the entry was written.
const SETTINGS_META: &str = "weft-acme";

/// Domains outside the public DNS, for which public CAs do not issue certificates. Includes special-use domains (RFC
/// 6761, 6762, 8375 and 9476), domains that ICANN does not delegate, and domains commonly used in private networks (RFC
/// 6762, appendix G).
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
/// Domains of the ACME directories of public CAs. Any other directory may belong to a private CA.
const PUBLIC_AUTHORITIES: [&str; 4] = ["letsencrypt.org", "pki.goog", "ssl.com", "zerossl.com"];

/// Returns the HTTPS listener to bind a route for `host` to. Returns `None` if no certificate can be issued for the
/// host, in which case the route is served over plain HTTP.
///
/// `acme` is `None` on an agent that only uses a gateway run by other agents.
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

/// Returns `true` if an operator wrote the `acme-certificate` entry called `name`, or configured a different
/// certificate on the listener.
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

/// Returns `true` if `directory` belongs to a public CA. An empty `directory` means Let's Encrypt.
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

/// Returns the name used for a host's listener and certificate, or `None` if even a private CA would not issue a
/// certificate for the host.
pub(crate) fn listener_name(host: &str) -> Option<String> {
    let host = host.to_ascii_lowercase();
    let is_local =
        !host.contains('.') || host.ends_with(".localhost") || host.parse::<IpAddr>().is_ok();
    (!is_local).then(|| format!("{LABELS_GATEWAY}-{host}"))
}

/// Reconciles the gateway with the routes, which must already be written. `hosts` contains the host names of this
/// agent's containers. Returns an error message for each host that cannot obtain a certificate.
pub(crate) async fn write(
    api: &dyn AgentHttpApi,
    acme: &DockerAcmeConfig,
    hosts: &BTreeSet<String>,
) -> Result<BTreeMap<String, String>, String> {
    // Read the gateway before the routes, so that the check-and-set write fails if another agent adds a route and
    // listener in between.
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
            Ok(()) => listeners.push(json!({
                "Name": name,
                "Hostname": host.to_ascii_lowercase(),
                "Port": 443,
                "Protocol": "http",
                "TLS": {"Certificates": [{"Kind": CERTIFICATE, "Name": name}]}
            })),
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

/// Returns the operation that creates or updates a certificate entry. Returns `None` if the stored entry is up to date
/// or was written by an operator.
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
