//! Writes the intentions, the protocol and the route that the labels of a service declare.
//!
//! Owns: the marks by which it recognizes what labels have written. Never: changes what others have written, or removes anything because a
//! container has stopped: the service may run on another host. It writes only when the labels here change, so two hosts do not take turns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::labels::DeclaredEntries;

/// Description of an intention from labels.
const MARK: &str = "(labels of a container)";
/// Key and value in the metadata of an entry from labels.
const META_MARK: (&str, &str) = ("weft-applied-by", "container-labels");
const RETRY_INTERVALS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));

/// Requests to the agent's HTTP API, with the token for containers.
#[async_trait]
pub trait ConfigEntryApi: Send + Sync {
    /// The status and the body of the response.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, String), String>;
}

/// Follows `declared`, and keeps in `errors` why the entries of a service are not written.
pub(crate) async fn follow(
    api: Arc<dyn ConfigEntryApi>,
    mut declared: watch::Receiver<BTreeMap<String, DeclaredEntries>>,
    errors: watch::Sender<BTreeMap<String, String>>,
) {
    let (mut written, mut pause) = (BTreeMap::new(), RETRY_INTERVALS.0);
    loop {
        let wanted = declared.borrow_and_update().clone();
        written.retain(|service, was| wanted.get(service) == Some(was));
        let mut failed = BTreeMap::new();
        for (service, entries) in wanted {
            if written.get(&service) == Some(&entries) {
                continue;
            }
            match write(&*api, &service, &entries).await {
                Ok(()) => _ = written.insert(service, entries),
                Err(why) => _ = failed.insert(service, why),
            }
        }
        let has_failed = !failed.is_empty();
        errors.send_if_modified(|was| std::mem::replace(was, failed.clone()) != failed);
        pause = if has_failed {
            (pause * 2).min(RETRY_INTERVALS.1)
        } else {
            RETRY_INTERVALS.0
        };
        tokio::select! {
            changed = declared.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause), if has_failed => {}
        }
    }
}

async fn write(
    api: &dyn ConfigEntryApi,
    service: &str,
    declared: &DeclaredEntries,
) -> Result<(), String> {
    let needs_nothing = *declared == DeclaredEntries::default();
    let gateway = match (&declared.route, &declared.gateway) {
        (None, _) => None,
        (_, Some(name)) => Some(name.clone()),
        (_, None) => Some(only_gateway(&read(api, "api-gateway", false).await?)?),
    };
    let stored = EntriesOfService {
        intentions: read(api, &format!("service-intentions/{service}"), needs_nothing).await?,
        defaults: read(api, &format!("service-defaults/{service}"), needs_nothing).await?,
        route: read(
            api,
            &format!("http-route/{service}-labels"),
            declared.route.is_none(),
        )
        .await?,
    };
    let operations = operations(service, declared, gateway.as_deref(), stored);
    if operations.is_empty() {
        return Ok(());
    }
    match api
        .send(
            Method::PUT,
            "/v1/txn/config",
            Value::from(operations).to_string(),
        )
        .await?
    {
        (status, _) if status.is_success() => {
            tracing::info!(
                service.name = service,
                "wrote the config entries that the labels of a container declare"
            );
            Ok(())
        }
        refused => Err(refusal(refused)),
    }
}

/// `Null`: there is none. `is_optional`: also if the token may not read it, because labels cannot have written it then.
async fn read(api: &dyn ConfigEntryApi, path: &str, is_optional: bool) -> Result<Value, String> {
    match api
        .send(Method::GET, &format!("/v1/config/{path}"), String::new())
        .await?
    {
        (StatusCode::OK, body) => serde_json::from_str(&body).map_err(|error| error.to_string()),
        (StatusCode::NOT_FOUND, _) => Ok(Value::Null),
        (StatusCode::FORBIDDEN, _) if is_optional => Ok(Value::Null),
        refused => Err(refusal(refused)),
    }
}

fn refusal((status, body): (StatusCode, String)) -> String {
    let remedy = if status == StatusCode::FORBIDDEN {
        "; set docker.token to a token that may, or remove these labels and use weft apply"
    } else {
        ""
    };
    format!("{}{remedy}", body.trim())
}

fn only_gateway(gateways: &Value) -> Result<String, String> {
    match gateways.as_array().map(Vec::as_slice).unwrap_or_default() {
        [only] => Ok(only["Name"].as_str().unwrap_or_default().to_owned()),
        [] => Err(
            "weft.route needs an api-gateway entry, and the token for containers sees none"
                .to_owned(),
        ),
        _ => Err("there are several API gateways: name one with weft.gateway".to_owned()),
    }
}

/// Each is `Null` if it does not exist.
#[derive(Default)]
struct EntriesOfService {
    intentions: Value,
    defaults: Value,
    route: Value,
}

/// The items for `/v1/txn/config`. Each fails if its entry has changed meanwhile.
fn operations(
    service: &str,
    declared: &DeclaredEntries,
    gateway: Option<&str>,
    stored: EntriesOfService,
) -> Vec<Value> {
    let (key, value) = META_MARK;
    let mut operations = Vec::new();
    let mut push = |verb: &str, entry: Value, was: &Value| {
        operations.push(json!({"Verb": verb, "Entry": entry, "Index": was["ModifyIndex"].as_u64().unwrap_or_default()}))
    };
    let or_new = |was: &Value, kind: &str| {
        if was.is_null() {
            json!({"Kind": kind, "Name": service})
        } else {
            was.clone()
        }
    };
    let is_tcp = ["", "tcp"].contains(&stored.defaults["Protocol"].as_str().unwrap_or_default());
    let protocol = declared
        .protocol
        .as_deref()
        .or((declared.route.is_some() && is_tcp).then_some("http"));
    if let Some(protocol) = protocol.filter(|name| stored.defaults["Protocol"] != *name) {
        let mut entry = or_new(&stored.defaults, "service-defaults");
        entry["Protocol"] = protocol.into();
        push("set", entry, &stored.defaults);
    }
    if let Some(sources) = changed_sources(&stored.intentions, declared.allowed.as_deref(), gateway)
    {
        let (verb, mut entry) = (
            if sources.is_empty() { "delete" } else { "set" },
            or_new(&stored.intentions, "service-intentions"),
        );
        entry["Sources"] = sources.into();
        push(verb, entry, &stored.intentions);
    }
    let mut route = json!({"Kind": "http-route", "Name": format!("{service}-labels")});
    match (&declared.route, gateway) {
        (Some((host, path)), Some(gateway)) => {
            let declaration = format!("{gateway} {host}{path}");
            if stored.route["Meta"]["weft-route"] != declaration.as_str() {
                route["Meta"] = json!({key: value, "weft-route": declaration});
                route["Parents"] = json!([{"Name": gateway}]);
                route["Hostnames"] = [host]
                    .into_iter()
                    .filter(|host| !host.is_empty())
                    .cloned()
                    .collect();
                route["Rules"] = json!([{"Matches": [{"Path": {"Match": "prefix", "Value": path}}], "Services": [{"Name": service}]}]);
                push("set", route, &stored.route);
            }
        }
        _ if stored.route["Meta"][key] == value => push("delete", route, &stored.route),
        _ => {}
    }
    operations
}

/// The sources that the intentions need; `None`: they have them.
fn changed_sources(
    stored: &Value,
    allowed: Option<&[String]>,
    gateway: Option<&str>,
) -> Option<Vec<Value>> {
    let mut wanted: BTreeMap<&str, &str> = allowed.map(|_| ("*", "deny")).into_iter().collect();
    wanted.extend(
        allowed
            .into_iter()
            .flatten()
            .map(String::as_str)
            .chain(gateway)
            .map(|name| (name, "allow")),
    );
    let (ours, mut sources): (Vec<_>, Vec<_>) = stored["Sources"]
        .as_array()
        .into_iter()
        .flatten()
        .cloned()
        .partition(|source| source["Description"] == MARK);
    // What an operator has decided stays.
    wanted.retain(|name, _| {
        !sources.iter().any(|source| {
            source["Name"] == *name && source["Peer"].as_str().unwrap_or_default().is_empty()
        })
    });
    let has: BTreeMap<_, _> = ours
        .iter()
        .filter_map(|source| source["Name"].as_str().zip(source["Action"].as_str()))
        .collect();
    if has == wanted {
        return None;
    }
    for source in sources.iter_mut().filter_map(Value::as_object_mut) {
        // Only servers may write these.
        source.retain(|name, _| !name.starts_with("Legacy"));
    }
    sources.extend(
        wanted
            .into_iter()
            .map(|(name, action)| json!({"Name": name, "Action": action, "Description": MARK})),
    );
    Some(sources)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_replace_their_own_intentions_and_no_others() {
        let stored = json!({"Sources": [{"Name": "batch", "Action": "deny"}, {"Name": "web", "Action": "allow", "Description": MARK}, {"Name": "*", "Action": "deny", "Description": MARK}]});
        let check = |allowed: Option<&[&str]>| {
            let allowed: Option<Vec<_>> =
                allowed.map(|names| names.iter().map(|name| (*name).to_owned()).collect());
            let sources = changed_sources(&stored, allowed.as_deref(), None)?;
            Some(
                sources
                    .iter()
                    .map(|source| {
                        format!("{}={}", source["Name"], source["Action"]).replace('"', "")
                    })
                    .collect::<Vec<_>>()
                    .join(" "),
            )
        };
        assert_eq!(check(Some(&["web", "batch"])), None);
        assert_eq!(
            check(Some(&["api"])).unwrap(),
            "batch=deny *=deny api=allow"
        );
        assert_eq!(check(None).unwrap(), "batch=deny");
    }

    #[test]
    fn a_route_brings_its_protocol_and_its_intention_and_is_written_once() {
        let declared = DeclaredEntries {
            route: Some((String::new(), "/api".to_owned())),
            ..DeclaredEntries::default()
        };
        let written = operations("api", &declared, Some("edge"), EntriesOfService::default());
        let [defaults, intentions, route] = [0, 1, 2].map(|at| written[at]["Entry"].clone());
        assert_eq!(
            (&defaults["Protocol"], &intentions["Sources"][0]["Name"]),
            (&json!("http"), &json!("edge"))
        );
        let stored = || EntriesOfService {
            intentions: intentions.clone(),
            defaults: defaults.clone(),
            route: route.clone(),
        };
        assert!(operations("api", &declared, Some("edge"), stored()).is_empty());
        let removed = operations("api", &DeclaredEntries::default(), None, stored());
        assert_eq!(
            removed.iter().map(|one| &one["Verb"]).collect::<Vec<_>>(),
            ["delete", "delete"]
        );
    }
}
