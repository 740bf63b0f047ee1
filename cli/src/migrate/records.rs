//! The kinds of records that are copied from Consul, besides nodes: how each is listed, written and deleted.
//!
//! Never: decides which records are written; the import and the bridge do.

use std::collections::BTreeMap;

use http::Method;
use serde_json::{Value, json};
use weft_catalog::acl::ANONYMOUS_ACCESSOR;
use weft_proto::migration::CONSUL_ENTRY_KINDS;

use super::api::{change, get, items, send};
use super::portable::{pruned, selected};
use super::state::OWN_KEYS;
use crate::acl::record::is_built_in;
use crate::client::AgentHttpClient;
use crate::failure::CliFailure;
use crate::output::field_text;

/// Limits of a transaction that writes keys.
const BATCH_KEYS_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 256 << 10;

/// In an order in which records refer only to earlier kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RecordKind {
    Policy,
    Role,
    AuthMethod,
    BindingRule,
    Token,
    ConfigEntry,
    Query,
    Key,
}

/// Records by their ids.
pub(super) type RecordsById = BTreeMap<String, Value>;
/// Why records were refused, by their ids.
pub(super) type RecordRefusals = BTreeMap<String, String>;

impl RecordKind {
    pub(super) const ALL: [Self; 8] = [
        Self::Policy,
        Self::Role,
        Self::AuthMethod,
        Self::BindingRule,
        Self::Token,
        Self::ConfigEntry,
        Self::Query,
        Self::Key,
    ];

    /// The name in plural, the path of the list, and the path of a record without its id.
    const fn names(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Policy => ("policies", "/v1/acl/policies", "/v1/acl/policy/"),
            Self::Role => ("roles", "/v1/acl/roles", "/v1/acl/role/"),
            Self::AuthMethod => (
                "auth methods",
                "/v1/acl/auth-methods",
                "/v1/acl/auth-method/",
            ),
            Self::BindingRule => (
                "binding rules",
                "/v1/acl/binding-rules",
                "/v1/acl/binding-rule/",
            ),
            Self::Token => ("tokens", "/v1/acl/tokens", "/v1/acl/token/"),
            Self::ConfigEntry => ("config entries", "/v1/config/", "/v1/config/"),
            Self::Query => ("prepared queries", "/v1/query", "/v1/query/"),
            Self::Key => ("keys", "/v1/kv/", "/v1/kv/"),
        }
    }

    pub(super) const fn plural(self) -> &'static str {
        self.names().0
    }

    pub(super) fn is_acl(self) -> bool {
        self <= Self::Token
    }

    /// The paths whose lists together have all records.
    pub(super) fn list_paths(self) -> Vec<String> {
        match self {
            Self::ConfigEntry => CONSUL_ENTRY_KINDS
                .map(|kind| format!("/v1/config/{kind}"))
                .to_vec(),
            _ => vec![self.names().1.to_owned()],
        }
    }

    const fn list_query(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Key => &[("recurse", "")],
            _ => &[],
        }
    }

    /// The records that can be copied, by their ids.
    pub(super) fn by_id<'r>(
        self,
        rows: impl IntoIterator<Item = &'r Value>,
    ) -> BTreeMap<String, &'r Value> {
        let with_id = rows.into_iter().map(|row| {
            let id = match self {
                Self::AuthMethod => field_text(row, "Name"),
                Self::Token => field_text(row, "AccessorID"),
                // The entry `mesh` has no name.
                Self::ConfigEntry => format!(
                    "{}/{}",
                    field_text(row, "Kind"),
                    row["Name"].as_str().unwrap_or("mesh")
                ),
                Self::Key => field_text(row, "Key"),
                _ => field_text(row, "ID"),
            };
            (id, row)
        });
        let is_own = |id: &str| match self {
            Self::Policy => is_built_in(id),
            Self::ConfigEntry => id.starts_with("bound-api-gateway/"),
            _ => id.starts_with(OWN_KEYS),
        };
        with_id.filter(|(id, _)| !is_own(id)).collect()
    }

    /// The record as weft accepts it.
    pub(super) fn portable(self, record: &Value) -> Value {
        let mut record = match self {
            Self::Key => return selected(record, &["Key", "Flags", "Value"]),
            Self::Token if record["AccessorID"] == ANONYMOUS_ACCESSOR => selected(
                record,
                &[
                    "AccessorID",
                    "Policies",
                    "Roles",
                    "ServiceIdentities",
                    "NodeIdentities",
                    "TemplatedPolicies",
                ],
            ),
            _ => pruned(record),
        };
        // A snapshot also has this field, which Consul derives from `Config` and hides in its API.
        if record["Kind"] == "proxy-defaults"
            && let Some(members) = record.as_object_mut()
        {
            members.remove("Protocol");
        }
        if let Some(members) = record.as_object_mut().filter(|_| self.is_acl()) {
            members.retain(|name, _| {
                name != "CreateTime"
                    && name != "ExpirationTTL"
                    && (self != Self::Token || name != "Type")
            });
            for (_, links) in members
                .iter_mut()
                .filter(|(name, _)| ["Policies", "Roles"].contains(&name.as_str()))
            {
                *links = items(links)
                    .iter()
                    .map(|link| json!({"ID": link["ID"]}))
                    .collect();
            }
        }
        record
    }

    /// Whether a list has only a part of each record.
    pub(super) const fn is_listed_in_part(self) -> bool {
        matches!(self, Self::Policy | Self::AuthMethod | Self::Token)
    }

    /// `None`: the record was deleted meanwhile.
    pub(super) async fn read(
        self,
        client: &AgentHttpClient,
        id: &str,
    ) -> Result<Option<Value>, CliFailure> {
        let response = send(
            client,
            Method::GET,
            &format!("{}{id}", self.names().2),
            &[],
            &Value::Null,
        )
        .await?;
        match response.status.as_u16() {
            200 => Ok(Some(self.portable(&response.json()?))),
            403 | 404 if response.text().is_empty() || response.text().contains("not found") => {
                Ok(None)
            }
            _ => Err(response.failure_of_status()),
        }
    }

    /// All records of weft, as its lists have them.
    pub(super) async fn list(self, weft: &AgentHttpClient) -> Result<RecordsById, CliFailure> {
        let rows = self.rows(weft).await?;
        Ok(self
            .by_id(&rows)
            .into_iter()
            .map(|(id, row)| (id, self.portable(row)))
            .collect())
    }

    /// As [`Self::list`], with their indexes.
    pub(super) async fn rows(self, weft: &AgentHttpClient) -> Result<Vec<Value>, CliFailure> {
        let mut rows = Vec::new();
        for path in self.list_paths() {
            rows.extend(get::<Vec<Value>>(weft, &path, self.list_query()).await?);
        }
        Ok(rows)
    }

    /// Writes records to weft. `known`: what weft has; only needed for tokens, auth methods and queries.
    pub(super) async fn write_all(
        self,
        weft: &AgentHttpClient,
        wanted: &RecordsById,
        known: &RecordsById,
    ) -> Result<RecordRefusals, CliFailure> {
        let mut pending: Vec<_> = wanted
            .iter()
            .filter(|(id, record)| known.get(*id) != Some(record))
            .collect();
        if self == Self::Key {
            pending = write_keys_in_batches(weft, pending).await?;
        }
        pending.sort_by_key(|(_, record)| {
            CONSUL_ENTRY_KINDS
                .iter()
                .position(|kind| record["Kind"] == *kind)
        });
        loop {
            let (count, mut refusals) = (pending.len(), RecordRefusals::new());
            for (id, record) in &pending {
                refusals.extend(
                    self.write(weft, id, record, known.contains_key(*id))
                        .await?
                        .map(|why| ((*id).clone(), why)),
                );
            }
            pending.retain(|(id, _)| refusals.contains_key(*id));
            // A config entry may be valid only once another one is there.
            if pending.len() == count || self != Self::ConfigEntry {
                return Ok(refusals);
            }
        }
    }

    async fn write(
        self,
        weft: &AgentHttpClient,
        id: &str,
        record: &Value,
        exists: bool,
    ) -> Result<Option<String>, CliFailure> {
        let (path, import) = (format!("{}{id}", self.names().2), [("import", "")]);
        match self {
            Self::Token if record.get("Rules").is_some() => Ok(Some("it is a legacy token with rules of its own: upgrade it in Consul (consul acl token update -upgrade-legacy)".into())),
            Self::Query if record.get("Session").is_some() => Ok(Some("it belongs to a session, and ends with it".into())),
            Self::Token if !exists => {
                let refusal = change(weft, Method::PUT, "/v1/acl/token", &import, record).await?;
                // The management token in the configuration of both clusters has an accessor id of its own in each.
                Ok(refusal.filter(|why| !why.contains("SecretID is already in use")))
            }
            Self::AuthMethod if !exists => change(weft, Method::PUT, "/v1/acl/auth-method", &[], record).await,
            Self::Query if !exists => change(weft, Method::POST, "/v1/query", &import, record).await,
            Self::Policy | Self::Role | Self::BindingRule => change(weft, Method::PUT, &path, &import, record).await,
            Self::Token | Self::AuthMethod | Self::Query => change(weft, Method::PUT, &path, &[], record).await,
            Self::ConfigEntry => change(weft, Method::PUT, "/v1/config", &[], record).await,
            Self::Key => write_key(weft, &path, record).await,
        }
    }

    /// Returns why weft refuses.
    pub(super) async fn delete(
        self,
        weft: &AgentHttpClient,
        id: &str,
    ) -> Result<Option<String>, CliFailure> {
        let refusal = change(
            weft,
            Method::DELETE,
            &format!("{}{id}", self.names().2),
            &[],
            &Value::Null,
        )
        .await?;
        Ok(
            refusal
                .filter(|why| self != Self::Query || !why.contains("Cannot modify non-existent")),
        )
    }
}

/// Returns the keys that have to be written one by one: large ones, and those of a refused batch.
async fn write_keys_in_batches<'r>(
    weft: &AgentHttpClient,
    keys: Vec<(&'r String, &'r Value)>,
) -> Result<Vec<(&'r String, &'r Value)>, CliFailure> {
    let (mut single, mut rest) = (Vec::new(), &keys[..]);
    let mut progress = crate::progress::TransferProgress::new("keys", None);
    while !rest.is_empty() {
        let mut bytes = 0;
        let fitting = rest
            .iter()
            .take(BATCH_KEYS_MAX)
            .take_while(|(key, record)| {
                bytes += key.len() + record["Value"].as_str().map_or(0, str::len);
                bytes <= BATCH_BYTES_MAX
            });
        let (batch, after) = rest.split_at(fitting.count().max(1));
        let operations = batch.iter().map(|(key, record)| json!({"KV": {"Verb": "set", "Key": key, "Flags": record["Flags"], "Value": record["Value"]}}));
        if change(weft, Method::PUT, "/v1/txn", &[], &operations.collect())
            .await?
            .is_some()
        {
            single.extend_from_slice(batch);
        }
        progress.add(bytes as u64);
        rest = after;
    }
    progress.finish();
    Ok(single)
}

async fn write_key(
    weft: &AgentHttpClient,
    path: &str,
    record: &Value,
) -> Result<Option<String>, CliFailure> {
    use base64::Engine as _;
    let value = base64::engine::general_purpose::STANDARD
        .decode(field_text(record, "Value"))
        .unwrap_or_default();
    let flags = record["Flags"].as_u64().unwrap_or_default().to_string();
    let response = weft
        .send(Method::PUT, path, &[("flags", &flags)], value.into())
        .await?;
    Ok((!response.status.is_success()).then(|| response.text()))
}

/// The intentions of Consul before 1.9, as the config entries that they are in weft.
pub(super) fn intention_entries(intentions: &[Value]) -> Vec<Value> {
    let mut by_destination = BTreeMap::<String, Vec<&Value>>::new();
    for intention in intentions {
        by_destination
            .entry(field_text(intention, "DestinationName"))
            .or_default()
            .push(intention);
    }
    let entries = by_destination.into_iter().map(|(name, intentions)| {
        let sources = intentions.iter().map(|one| {
            json!({
                "Name": one["SourceName"], "Action": one["Action"], "Description": one["Description"], "LegacyID": one["ID"],
                "LegacyMeta": one["Meta"], "LegacyCreateTime": one["CreatedAt"], "LegacyUpdateTime": one["UpdatedAt"],
            })
        });
        // Changes with each of them, and when one is deleted.
        let version = intentions.iter().fold(0_u64, |sum, one| sum.wrapping_mul(1_000_003).wrapping_add(one["ModifyIndex"].as_u64().unwrap_or_default()));
        json!({"Kind": "service-intentions", "Name": name, "Sources": sources.collect::<Vec<_>>(), "ModifyIndex": version})
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use weft_catalog::config_entry::ParsedConfigEntry;

    use super::*;

    #[test]
    fn the_hidden_fields_of_a_snapshot_are_left_out() {
        let saved = json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}, "Protocol": "http", "Hash": 7});
        let entry = RecordKind::ConfigEntry.portable(&saved);
        assert!(ParsedConfigEntry::parse(&entry).is_ok(), "{entry}");
        assert_eq!(entry["Config"]["protocol"], "http");
        let of_service = json!({"Kind": "service-defaults", "Name": "web", "Protocol": "http"});
        assert_eq!(RecordKind::ConfigEntry.portable(&of_service), of_service);
        let token =
            json!({"TemplatedPolicies": [{"TemplateName": "builtin/dns", "TemplateID": "5"}]});
        assert_eq!(
            RecordKind::Token.portable(&token),
            json!({"TemplatedPolicies": [{"TemplateName": "builtin/dns"}]})
        );
    }
}
