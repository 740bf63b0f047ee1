//! Lists, writes and deletes each kind of record that is copied from Consul, except nodes.
//!
//! The import and the bridge decide which records to write.

use std::collections::BTreeMap;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_catalog::acl::ANONYMOUS_ACCESSOR;
use weft_proto::migration::CONSUL_ENTRY_KINDS;

use super::api::{change, get, parse, send};
use super::portable::{pruned, selected};
use super::responses::or_default;
use super::state::INTERNAL_KEY_PREFIX;
use crate::acl::record::is_built_in;
use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure};

/// Size limits for a transaction that writes keys.
const BATCH_KEYS_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Record kinds in dependency order: a record refers only to kinds that are listed earlier.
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

/// A record of any kind. The raw JSON is kept, so that unknown fields are preserved.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct MigratedRecord {
    pub(super) summary: RecordSummary,
    pub(super) json: Value,
}

/// The record fields that the migration inspects. Each kind of record uses only some of these fields.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct RecordSummary {
    #[serde(rename = "ID", deserialize_with = "or_default")]
    pub(super) id: String,
    #[serde(rename = "AccessorID", deserialize_with = "or_default")]
    accessor_id: String,
    #[serde(rename = "SecretID", deserialize_with = "or_default")]
    pub(super) secret_id: String,
    #[serde(deserialize_with = "or_default")]
    kind: String,
    pub(super) name: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) description: String,
    #[serde(deserialize_with = "or_default")]
    key: String,
    #[serde(deserialize_with = "or_default")]
    pub(super) session: String,
    #[serde(deserialize_with = "or_default")]
    rules: String,
    pub(super) expiration_time: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) policies: Vec<MigratedLink>,
    #[serde(deserialize_with = "or_default")]
    pub(super) roles: Vec<MigratedLink>,
    create_index: Option<u64>,
    modify_index: Option<u64>,
    /// Prepared queries nest their create and modify indexes in this field.
    #[serde(deserialize_with = "or_default")]
    raft_index: QueryRecordIndexes,
}

/// A link to a policy or role. The name is omitted, because it may be outdated.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct MigratedLink {
    #[serde(rename = "ID", default)]
    pub(super) id: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct QueryRecordIndexes {
    create_index: u64,
    modify_index: u64,
}

impl TryFrom<Value> for MigratedRecord {
    type Error = serde_json::Error;

    fn try_from(json: Value) -> Result<Self, Self::Error> {
        // Do not fail on a snapshot record in an unknown encoding. weft rejects that record later, and the remaining
        // records are still copied.
        let summary = if json.is_object() {
            RecordSummary::deserialize(&json)?
        } else {
            RecordSummary::default()
        };
        Ok(Self { summary, json })
    }
}

impl MigratedRecord {
    pub(super) fn create_index(&self) -> u64 {
        let summary = &self.summary;
        summary
            .create_index
            .unwrap_or(summary.raft_index.create_index)
    }

    pub(super) fn modify_index(&self) -> u64 {
        let summary = &self.summary;
        summary
            .modify_index
            .unwrap_or(summary.raft_index.modify_index)
    }

    pub(super) fn has_session(&self) -> bool {
        !self.summary.session.is_empty()
    }

    pub(super) fn without_session(mut self) -> Self {
        self.summary.session.clear();
        if let Some(members) = self.json.as_object_mut() {
            members.remove("Session");
        }
        self
    }
}

/// Records keyed by ID.
pub(super) type RecordsById = BTreeMap<String, MigratedRecord>;
/// Rejection messages keyed by record ID.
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

    /// Returns the plural name, the list endpoint, and the path prefix for a single record.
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

    /// Returns the endpoints that must be read to list all records of this kind.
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

    /// Indexes `rows` by ID, skipping built-in and internal records that must not be copied.
    pub(super) fn by_id<'r>(
        self,
        rows: impl IntoIterator<Item = &'r MigratedRecord>,
    ) -> BTreeMap<String, &'r MigratedRecord> {
        let with_id = rows.into_iter().map(|row| {
            let summary = &row.summary;
            let id = match self {
                Self::AuthMethod => summary.name.clone().unwrap_or_default(),
                Self::Token => summary.accessor_id.clone(),
                // The `mesh` config entry has no name.
                Self::ConfigEntry => format!(
                    "{}/{}",
                    summary.kind,
                    summary.name.as_deref().unwrap_or("mesh")
                ),
                Self::Key => summary.key.clone(),
                _ => summary.id.clone(),
            };
            (id, row)
        });
        let is_own = |id: &str| match self {
            Self::Policy => is_built_in(id),
            Self::ConfigEntry => id.starts_with("bound-api-gateway/"),
            _ => id.starts_with(INTERNAL_KEY_PREFIX),
        };
        with_id.filter(|(id, _)| !is_own(id)).collect()
    }

    /// Converts a Consul record to the form that weft accepts.
    pub(super) fn portable(self, record: &MigratedRecord) -> MigratedRecord {
        MigratedRecord {
            summary: record.summary.clone(),
            json: self.portable_json(&record.json, &record.summary),
        }
    }

    fn portable_json(self, record: &Value, summary: &RecordSummary) -> Value {
        let mut record = match self {
            Self::Key => return selected(record, &["Key", "Flags", "Value"]),
            Self::Token if summary.accessor_id == ANONYMOUS_ACCESSOR => selected(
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
        // Drop `Protocol`. Consul derives it from `Config` and stores it in snapshots, but hides it in API responses.
        if summary.kind == "proxy-defaults"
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
            for (name, links) in [("Policies", &summary.policies), ("Roles", &summary.roles)] {
                if links.is_empty() {
                    members.remove(name);
                } else {
                    members.insert(name.to_owned(), json!(links));
                }
            }
        }
        record
    }

    /// Returns `true` if the list endpoint returns only partial records of this kind.
    pub(super) const fn has_partial_listing(self) -> bool {
        matches!(self, Self::Policy | Self::AuthMethod | Self::Token)
    }

    /// Reads one record. Returns `None` if the record no longer exists.
    pub(super) async fn read(
        self,
        client: &AgentHttpClient,
        id: &str,
    ) -> Result<Option<MigratedRecord>, CliFailure> {
        let response = send(
            client,
            Method::GET,
            &format!("{}{id}", self.names().2),
            &[],
            &Value::Null,
        )
        .await?;
        match response.status.as_u16() {
            200 => Ok(Some(self.portable(&parse(&response)?))),
            403 | 404 if response.text().is_empty() || response.text().contains("not found") => {
                Ok(None)
            }
            _ => Err(response.failure_of_status()),
        }
    }

    /// Lists all records of this kind in weft, normalized and keyed by ID.
    pub(super) async fn list(self, weft: &AgentHttpClient) -> Result<RecordsById, CliFailure> {
        let rows = self.rows(weft).await?;
        Ok(self
            .by_id(&rows)
            .into_iter()
            .map(|(id, row)| (id, self.portable(row)))
            .collect())
    }

    /// Like [`Self::list`], but returns the raw records, including their indexes.
    pub(super) async fn rows(
        self,
        weft: &AgentHttpClient,
    ) -> Result<Vec<MigratedRecord>, CliFailure> {
        let mut rows = Vec::new();
        for path in self.list_paths() {
            rows.extend(get::<Vec<MigratedRecord>>(weft, &path, self.list_query()).await?);
        }
        Ok(rows)
    }

    /// Writes records to weft. `known` contains weft's existing records, and is required only for tokens, auth methods
    /// and prepared queries.
    pub(super) async fn write_all(
        self,
        weft: &AgentHttpClient,
        wanted: &RecordsById,
        known: &RecordsById,
    ) -> Result<RecordRefusals, CliFailure> {
        let mut pending: Vec<_> = wanted
            .iter()
            .filter(|(id, record)| known.get(*id).is_none_or(|known| known.json != record.json))
            .collect();
        if self == Self::Key {
            pending = write_keys_in_batches(weft, pending).await?;
        }
        pending.sort_by_key(|(_, record)| {
            CONSUL_ENTRY_KINDS
                .iter()
                .position(|kind| record.summary.kind == *kind)
        });
        loop {
            let count = pending.len();
            let mut refusals = RecordRefusals::new();
            for (id, record) in &pending {
                refusals.extend(
                    self.write(weft, id, record, known.contains_key(*id))
                        .await?
                        .map(|why| ((*id).clone(), why)),
                );
            }
            pending.retain(|(id, _)| refusals.contains_key(*id));
            // Retry rejected config entries as long as there is progress, because an entry may depend on another entry.
            if pending.len() == count || self != Self::ConfigEntry {
                return Ok(refusals);
            }
        }
    }

    async fn write(
        self,
        weft: &AgentHttpClient,
        id: &str,
        record: &MigratedRecord,
        exists: bool,
    ) -> Result<Option<String>, CliFailure> {
        const LEGACY_TOKEN: &str = "it is a legacy token with rules of its own: upgrade it in Consul (consul acl token update -upgrade-legacy)";
        const SESSION_QUERY: &str = "it belongs to a session, and ends with it";
        let path = format!("{}{id}", self.names().2);
        let import = [("import", "")];
        let body = &record.json;
        match self {
            Self::Token if !record.summary.rules.is_empty() => Ok(Some(LEGACY_TOKEN.into())),
            Self::Query if record.has_session() => Ok(Some(SESSION_QUERY.into())),
            Self::Token if !exists => {
                let refusal = change(weft, Method::PUT, "/v1/acl/token", &import, body).await?;
                // Ignore a duplicate secret. A management token that is configured in both clusters has a different
                // accessor ID in each cluster.
                Ok(refusal.filter(|why| !why.contains("SecretID is already in use")))
            }
            Self::AuthMethod if !exists => {
                change(weft, Method::PUT, "/v1/acl/auth-method", &[], body).await
            }
            Self::Query if !exists => change(weft, Method::POST, "/v1/query", &import, body).await,
            Self::Policy | Self::Role | Self::BindingRule => {
                change(weft, Method::PUT, &path, &import, body).await
            }
            Self::Token | Self::AuthMethod | Self::Query => {
                change(weft, Method::PUT, &path, &[], body).await
            }
            Self::ConfigEntry => change(weft, Method::PUT, "/v1/config", &[], body).await,
            Self::Key => write_key(weft, &path, record).await,
        }
    }

    /// Deletes a record from weft. Returns the error message if weft rejects the deletion.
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

/// The content of a key. Both fields are absent if they are empty.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct MigratedKeyContent<'r> {
    flags: Option<u64>,
    /// The base64-encoded value.
    value: Option<&'r str>,
}

impl<'r> MigratedKeyContent<'r> {
    fn of(record: &'r MigratedRecord) -> Result<Self, CliFailure> {
        Self::deserialize(&record.json).map_err(|why| {
            let message = format!("cannot read the key {}: {why}", record.summary.key);
            CliFailure::new(CliExit::Negative, message)
        })
    }
}

/// Writes keys in batched transactions. Returns the keys of rejected batches, such as batches with an oversized value,
/// which must be written individually.
async fn write_keys_in_batches<'r>(
    weft: &AgentHttpClient,
    keys: Vec<(&'r String, &'r MigratedRecord)>,
) -> Result<Vec<(&'r String, &'r MigratedRecord)>, CliFailure> {
    let mut single = Vec::new();
    let mut rest = &keys[..];
    let mut progress = crate::progress::TransferProgress::new("keys", None);
    while !rest.is_empty() {
        let mut bytes = 0;
        let mut operations = Vec::new();
        for (key, record) in rest.iter().take(BATCH_KEYS_MAX) {
            let MigratedKeyContent { flags, value } = MigratedKeyContent::of(record)?;
            let size = key.len() + value.map_or(0, str::len);
            if !operations.is_empty() && bytes + size > BATCH_BYTES_MAX {
                break;
            }
            bytes += size;
            operations
                .push(json!({"KV": {"Verb": "set", "Key": key, "Flags": flags, "Value": value}}));
        }
        let (batch, after) = rest.split_at(operations.len());
        if change(weft, Method::PUT, "/v1/txn", &[], &operations.into())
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
    record: &MigratedRecord,
) -> Result<Option<String>, CliFailure> {
    use base64::Engine as _;
    let content = MigratedKeyContent::of(record)?;
    let value = base64::engine::general_purpose::STANDARD
        .decode(content.value.unwrap_or_default())
        .unwrap_or_default();
    let flags = content.flags.unwrap_or_default().to_string();
    let response = weft
        .send(Method::PUT, path, &[("flags", &flags)], value.into())
        .await?;
    Ok((!response.status.is_success()).then(|| response.text()))
}

/// An intention in the format used before Consul 1.9.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ConsulLegacyIntention {
    #[serde(rename = "ID")]
    id: Option<String>,
    source_name: Option<String>,
    destination_name: String,
    action: Option<String>,
    description: Option<String>,
    meta: Option<BTreeMap<String, String>>,
    created_at: Option<String>,
    updated_at: Option<String>,
    modify_index: u64,
}

/// Converts pre-1.9 Consul intentions to `service-intentions` config entries.
pub(super) fn intention_entries(intentions: &[ConsulLegacyIntention]) -> Vec<MigratedRecord> {
    let mut by_destination = BTreeMap::<&str, Vec<_>>::new();
    for intention in intentions {
        by_destination
            .entry(&intention.destination_name)
            .or_default()
            .push(intention);
    }
    let source = |intention: &&ConsulLegacyIntention| {
        json!({
            "Name": intention.source_name, "Action": intention.action, "Description": intention.description,
            "LegacyID": intention.id, "LegacyMeta": intention.meta,
            "LegacyCreateTime": intention.created_at, "LegacyUpdateTime": intention.updated_at,
        })
    };
    let entries = by_destination.into_iter().map(|(name, intentions)| {
        let sources: Vec<_> = intentions.iter().map(source).collect();
        // Derive a version that changes whenever any of the intentions is modified or deleted.
        let version = intentions.iter().fold(0_u64, |sum, intention| {
            sum.wrapping_mul(1_000_003)
                .wrapping_add(intention.modify_index)
        });
        let summary = RecordSummary {
            kind: "service-intentions".to_owned(),
            name: Some(name.to_owned()),
            modify_index: Some(version),
            ..RecordSummary::default()
        };
        let json = json!({"Kind": summary.kind, "Name": name, "Sources": sources});
        MigratedRecord { summary, json }
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use weft_catalog::config_entry::ParsedConfigEntry;

    use super::*;

    fn portable(kind: RecordKind, record: &Value) -> Value {
        kind.portable(&record.clone().try_into().unwrap()).json
    }

    #[test]
    fn portable_record_preserves_unknown_fields_and_link_ids() {
        let config = json!({"unset": null, "ratio": 1.0});
        let token = json!({
            "AccessorID": "a", "Policies": [{"ID": "p", "Name": "old"}], "Roles": null, "Rules": "", "ExpirationTime": null,
            "CreateTime": "2030-01-01T00:00:00Z", "Newer": {"Config": config}, "ModifyIndex": 7,
        });
        assert_eq!(
            portable(RecordKind::Token, &token),
            json!({"AccessorID": "a", "Policies": [{"ID": "p"}], "Newer": {"Config": config}})
        );
    }

    #[test]
    fn indexes_are_read_from_top_level_or_raft_index_field() {
        let indexes = json!({"CreateIndex": 3, "ModifyIndex": 5});
        for row in [json!({"RaftIndex": indexes}), indexes] {
            let record = MigratedRecord::try_from(row).unwrap();
            assert_eq!((record.create_index(), record.modify_index()), (3, 5));
        }
    }

    #[test]
    fn legacy_intentions_convert_to_one_entry_per_destination() {
        let time = "2030-01-01T00:00:00Z";
        let listed = json!([
            {"ID": "i1", "SourceName": "web", "DestinationName": "db", "Action": "allow", "Description": "d", "Meta": {"a": ""},
             "CreatedAt": time, "UpdatedAt": time, "ModifyIndex": 1},
            {"ID": "i2", "SourceName": "*", "DestinationName": "db", "Action": "deny", "Meta": null, "ModifyIndex": 2},
        ]);
        let entries = intention_entries(&Vec::deserialize(listed).unwrap());
        let entry = RecordKind::ConfigEntry.by_id(&entries)["service-intentions/db"];
        assert_eq!(entry.modify_index(), 1_000_005);
        let sources = json!([
            {"Name": "web", "Action": "allow", "Description": "d", "LegacyID": "i1", "LegacyMeta": {"a": ""},
             "LegacyCreateTime": time, "LegacyUpdateTime": time},
            {"Name": "*", "Action": "deny", "LegacyID": "i2"},
        ]);
        assert_eq!(
            RecordKind::ConfigEntry.portable(entry).json,
            json!({"Kind": "service-intentions", "Name": "db", "Sources": sources})
        );
    }

    #[test]
    fn snapshot_only_fields_are_omitted_from_portable_record() {
        let saved = json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}, "Protocol": "http", "Hash": 7});
        let entry = portable(RecordKind::ConfigEntry, &saved);
        assert!(ParsedConfigEntry::parse(&entry).is_ok(), "{entry}");
        assert_eq!(entry["Config"]["protocol"], "http");
        let of_service = json!({"Kind": "service-defaults", "Name": "web", "Protocol": "http"});
        assert_eq!(portable(RecordKind::ConfigEntry, &of_service), of_service);
        let token =
            json!({"TemplatedPolicies": [{"TemplateName": "builtin/dns", "TemplateID": "5"}]});
        assert_eq!(
            portable(RecordKind::Token, &token),
            json!({"TemplatedPolicies": [{"TemplateName": "builtin/dns"}]})
        );
    }
}
