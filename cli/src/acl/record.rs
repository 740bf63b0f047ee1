//! Finds, reads, writes, lists and deletes ACL records of any kind.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_api::acl::AclPolicyRecord;
use weft_catalog::acl::{ANONYMOUS_ACCESSOR, MANAGEMENT_POLICY, READ_ONLY_POLICY, has_glob_rules};
use weft_config::acl_rules;

use crate::absent_objects::{AbsentObject, closest_listed, with_closest};
use crate::client::{AgentHttpClient, AgentResponse};
use crate::empty_lists::read_list;
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, OutputFormat};
use crate::require_path_segment;
use crate::stored_record::decode_with_nulls;

/// Length of a full ID.
const UUID_CHARS: usize = 36;

pub(crate) const TOKENS: RecordTable = RecordTable {
    noun: "token",
    plural: "tokens",
    list: "/v1/acl/tokens",
    one: "/v1/acl/token",
    id: RecordIdField::AccessorId,
    built_in: &[("anonymous", ANONYMOUS_ACCESSOR)],
};
pub(crate) const POLICIES: RecordTable = RecordTable {
    noun: "policy",
    plural: "policies",
    list: "/v1/acl/policies",
    one: "/v1/acl/policy",
    id: RecordIdField::Id,
    built_in: &[
        ("global-management", MANAGEMENT_POLICY),
        ("builtin/global-read-only", READ_ONLY_POLICY),
    ],
};
pub(crate) const ROLES: RecordTable = RecordTable {
    noun: "role",
    plural: "roles",
    list: "/v1/acl/roles",
    one: "/v1/acl/role",
    id: RecordIdField::Id,
    built_in: &[],
};
/// Auth methods are identified by name and have no ID.
pub(crate) const AUTH_METHODS: RecordTable = RecordTable {
    noun: "auth method",
    plural: "auth methods",
    list: "/v1/acl/auth-methods",
    one: "/v1/acl/auth-method",
    id: RecordIdField::Name,
    built_in: &[],
};
pub(crate) const BINDING_RULES: RecordTable = RecordTable {
    noun: "binding rule",
    plural: "binding rules",
    list: "/v1/acl/binding-rules",
    one: "/v1/acl/binding-rule",
    id: RecordIdField::Id,
    built_in: &[],
};

/// Describes one kind of ACL record and its API paths.
pub(crate) struct RecordTable {
    noun: &'static str,
    plural: &'static str,
    list: &'static str,
    one: &'static str,
    id: RecordIdField,
    /// Names of built-in records and their IDs. These names are accepted in place of an ID.
    built_in: &'static [(&'static str, &'static str)],
}

/// The field that identifies a record in API paths.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RecordIdField {
    AccessorId,
    Id,
    Name,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RecordIdentifiers {
    #[serde(rename = "AccessorID")]
    accessor_id: String,
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Name")]
    name: String,
}

/// Selects a policy or role.
#[derive(clap::Args)]
pub(super) struct IdOrNameArgs {
    /// ID, or a unique prefix
    #[arg(long, required_unless_present = "name")]
    id: Option<String>,
    /// Name, instead of the ID
    #[arg(long, conflicts_with = "id")]
    name: Option<String>,
}

/// Selects a token.
#[derive(clap::Args)]
pub(super) struct AccessorArgs {
    /// Accessor ID, or a unique prefix; anonymous selects the token for unauthenticated requests
    #[arg(long, alias = "id", value_name = "ID")]
    accessor_id: String,
}

impl AccessorArgs {
    /// Resolves the argument to a full accessor ID.
    pub(super) async fn find(&self, client: &AgentHttpClient) -> Result<String, CliFailure> {
        TOKENS.id_of(client, &self.accessor_id).await
    }
}

impl IdOrNameArgs {
    /// Creates a selector that uses `id` if set, and `name` otherwise.
    pub(crate) const fn new(id: Option<String>, name: Option<String>) -> Self {
        Self { id, name }
    }
}

/// Serializes a record, omitting `TemplatedPolicies` if the list is empty. During a migration the request is forwarded
/// to Consul, and Consul versions before 1.17 reject that field even if it is empty.
fn request_body(mut record: Value) -> String {
    if let Some(members) = record.as_object_mut() {
        members.retain(|name, value| name != "TemplatedPolicies" || value.get(0).is_some());
    }
    record.to_string()
}

impl RecordTable {
    /// Resolves a unique ID prefix to the full ID of a record.
    pub(super) async fn id_of(
        &self,
        client: &AgentHttpClient,
        prefix: &str,
    ) -> Result<String, CliFailure> {
        let mut built_in = self.built_in.iter();
        if let Some((_, id)) = built_in.find(|(name, _)| *name == prefix) {
            return Ok((*id).to_owned());
        }
        if require_path_segment(prefix)?.len() == UUID_CHARS {
            return Ok(prefix.to_owned());
        }
        let rows = client.get(self.list, &[]).await;
        let rows = rows.map_err(|failure| {
            failure.context(&format!("Error determining the {} ID", self.noun))
        })?;
        self.complete_id(&rows, prefix)
    }

    fn complete_id(&self, rows: &Value, prefix: &str) -> Result<String, CliFailure> {
        let rows = rows.as_array().into_iter().flatten();
        let ids = rows.map(|row| self.id_in(row));
        let mut found = ids.filter(|id| id.starts_with(prefix));
        let noun = self.noun;
        match (found.next(), found.next()) {
            (Some(id), None) => Ok(id),
            (None, _) => Err(CliFailure::new(
                CliExit::NotFound,
                format!("No such {noun} ID with prefix: {prefix}"),
            )),
            (Some(_), Some(_)) => Err(CliFailure::usage(format!(
                "Partial {noun} ID is not unique: {prefix}"
            ))),
        }
    }

    /// Fetches the record selected by `-id` or `-name`.
    pub(super) async fn find(
        &self,
        client: &AgentHttpClient,
        which: &IdOrNameArgs,
    ) -> Result<Value, CliFailure> {
        match (&which.id, &which.name) {
            (Some(id), _) => {
                let id = self.id_of(client, id).await?;
                self.read(client, &id, &[]).await
            }
            (None, name) => {
                let name = require_path_segment(name.as_deref().unwrap_or_default())?;
                self.find_by_name(client, name).await
            }
        }
    }

    /// Fetches a policy, role or auth method by name. If the name is unknown, the error suggests the closest existing
    /// name.
    pub(super) async fn find_by_name(
        &self,
        client: &AgentHttpClient,
        name: &str,
    ) -> Result<Value, CliFailure> {
        let path_suffix = if self.id == RecordIdField::Name {
            name.to_owned()
        } else {
            format!("name/{name}")
        };
        match self.read(client, &path_suffix, &[]).await {
            Err(failure) if failure.has_exit(CliExit::NotFound) => {
                Err(with_closest(failure, self.closest(client, name).await))
            }
            result => result,
        }
    }

    /// Returns the existing name that is most similar to `name`. Returns `None` if `name` exists or the records cannot
    /// be listed.
    pub(super) async fn closest(&self, client: &AgentHttpClient, name: &str) -> Option<String> {
        closest_listed(client, self.list, name).await
    }

    /// Fetches a record. `path_suffix` is the suffix of the request path, usually the record's ID.
    pub(crate) async fn read(
        &self,
        client: &AgentHttpClient,
        path_suffix: &str,
        query: &[(&str, &str)],
    ) -> Result<Value, CliFailure> {
        let path = format!("{}/{path_suffix}", self.one);
        let response = client.send(Method::GET, &path, query, Bytes::new()).await?;
        let name = path_suffix.trim_start_matches("name/");
        if response.status == StatusCode::NOT_FOUND {
            let text = format!("There is no {} {name:?}", self.noun);
            return Err(CliFailure::new(CliExit::NotFound, text));
        }
        if !response.status.is_success() {
            let what = format!("Error reading {} {name:?}", self.noun);
            return Err(response.failure_of_status().context(&what));
        }
        response.json()
    }

    pub(crate) async fn list(
        &self,
        client: &AgentHttpClient,
        query: &[(&str, &str)],
    ) -> Result<Value, CliFailure> {
        client.get(self.list, query).await
    }

    /// Fetches the records for a `list` command, and prints a note if the list is empty.
    pub(super) async fn list_for_user(
        &self,
        client: &AgentHttpClient,
        query: &[(&str, &str)],
    ) -> Result<Value, CliFailure> {
        let records = read_list(client, self.list, query, self.plural).await;
        let what = format!("Failed to retrieve the {} list", self.noun);
        records.map_err(|failure| failure.context(&what))
    }

    /// Creates a record and returns the stored version.
    pub(crate) async fn create(
        &self,
        client: &AgentHttpClient,
        record: &impl Serialize,
    ) -> Result<Value, CliFailure> {
        let record = json!(record);
        let has_globs = has_globs(&record);
        let created = client.put(self.one, &[], request_body(record)).await;
        let what = format!("Failed to create new {}", self.noun);
        stored_record(
            &created.map_err(|failure| failure.context(&what))?,
            has_globs,
        )
    }

    /// Updates the record identified by the ID in `record`, and returns the stored version.
    pub(crate) async fn update(
        &self,
        client: &AgentHttpClient,
        record: &impl Serialize,
    ) -> Result<Value, CliFailure> {
        let record = json!(record);
        let id = self.id_in(&record);
        let path = format!("{}/{id}", self.one);
        let has_globs = has_globs(&record);
        let updated = client.put(&path, &[], request_body(record)).await;
        let what = format!("Error updating {} {id:?}", self.noun);
        stored_record(
            &updated.map_err(|failure| failure.context(&what))?,
            has_globs,
        )
    }

    /// Deletes a record. `id` must be a full ID, not a prefix.
    pub(super) async fn delete(&self, client: &AgentHttpClient, id: &str) -> CliResult {
        let path = format!("{}/{id}", self.one);
        let noun = self.noun;
        // Older versions of Consul report success for a record that does not exist.
        let existed = !self.is_absent(client, id).await;
        let closest = async || match self.id {
            RecordIdField::Name => self.closest(client, id).await,
            _ => None,
        };
        if let Err(failure) = client.call(Method::DELETE, &path, &[], Bytes::new()).await {
            let failure = failure.context(&format!("Error deleting {noun} {id:?}"));
            if failure.has_exit(CliExit::NotFound) {
                return Err(with_closest(failure, closest().await));
            }
            return Err(failure);
        }
        let mut subject = format!("{noun} {id:?}");
        subject[..1].make_ascii_uppercase();
        let object = json!({"deleted": id});
        if existed {
            let text = format!("{subject} deleted successfully");
            return output::print_result(client.format(), text, object);
        }
        let closest = closest().await;
        AbsentObject { subject, closest }.print(client.format(), object, None)
    }

    /// Returns `true` if the record definitely does not exist. Assumes that the caller's token is valid.
    async fn is_absent(&self, client: &AgentHttpClient, id: &str) -> bool {
        self.read(client, id, &[]).await.is_err_and(|failure| {
            // As in Consul, reading a nonexistent token fails with "ACL not found" instead of a 404.
            failure.has_exit(CliExit::NotFound) || failure.message().ends_with("ACL not found")
        })
    }

    /// Returns the human-readable name of this record kind.
    pub(crate) const fn noun(&self) -> &'static str {
        self.noun
    }

    /// Extracts the full ID from a fetched record.
    pub(crate) fn id_in(&self, record: &Value) -> String {
        let identifiers = RecordIdentifiers::deserialize(record).unwrap_or_default();
        match self.id {
            RecordIdField::AccessorId => identifiers.accessor_id,
            RecordIdField::Id => identifiers.id,
            RecordIdField::Name => identifiers.name,
        }
    }
}

/// Returns `true` if `id` identifies a built-in record, which exists in every cluster.
pub(crate) fn is_built_in(id: &str) -> bool {
    id.starts_with("00000000-0000-0000-0000-0000000000")
}

/// Prints a record or a list of records as JSON or text. As in Consul, text output ends with an empty line.
pub(super) fn print<T: DeserializeOwned + Default>(
    client: &AgentHttpClient,
    record: &Value,
    text: impl FnOnce(&T) -> String,
) -> CliResult {
    if client.format() == OutputFormat::Json {
        return output::json(record);
    }
    match text(&decode_with_nulls(record)?) {
        nothing if nothing.is_empty() => Ok(()),
        text => output::text(text),
    }
}

/// Returns `true` if the record is a policy with glob rules.
pub(crate) fn has_globs(record: &Value) -> bool {
    let policy = weft_api::decode::<AclPolicyRecord>(record).unwrap_or_default();
    let rules = acl_rules::parse(&policy.rules);
    rules.is_ok_and(|rules| has_glob_rules(&rules))
}

/// Returns the record in the response to a write. Fails unless the servers confirm its glob rules, because Consul stores
/// such rules and ignores them.
fn stored_record(response: &AgentResponse, has_globs: bool) -> Result<Value, CliFailure> {
    if has_globs && !response.has_applied("globs") {
        let text = "the policy was stored, but these servers ignore its glob rules, including those that deny";
        return Err(CliFailure::new(CliExit::Negative, text)
            .hint("replace them with exact or prefix rules; glob rules need weft 0.3 or later"));
    }
    response.json()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_prefix_must_be_unique() {
        let rows =
            json!([{"AccessorID": "7a1c-1"}, {"AccessorID": "7a1c-2"}, {"AccessorID": "9f"}]);
        let complete = |prefix: &str| {
            let found = TOKENS.complete_id(&rows, prefix);
            found.unwrap_or_else(|failure| failure.to_string())
        };
        assert_eq!(complete("9"), "9f");
        assert_eq!(complete("7a1c-2"), "7a1c-2");
        assert_eq!(complete("7a1c"), "Partial token ID is not unique: 7a1c");
        assert_eq!(complete("b"), "No such token ID with prefix: b");
    }
}
