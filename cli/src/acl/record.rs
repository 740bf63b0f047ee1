//! Requests that are the same for all kinds of ACL records.
//!
//! Owns: finding a record by its name or the beginning of its id; reading, writing, listing and deleting it.
//! Never: knows the fields of a record, except its id.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use weft_catalog::acl::{ANONYMOUS_ACCESSOR, MANAGEMENT_POLICY, READ_ONLY_POLICY};

use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, OutputFormat, field_text};
use crate::require_path_segment;

/// Length of a whole id.
const UUID_CHARS: usize = 36;

pub(crate) const TOKENS: RecordTable = RecordTable {
    noun: "token",
    list: "/v1/acl/tokens",
    one: "/v1/acl/token",
    id: "AccessorID",
    built_in: &[("anonymous", ANONYMOUS_ACCESSOR)],
};
pub(crate) const POLICIES: RecordTable = RecordTable {
    noun: "policy",
    list: "/v1/acl/policies",
    one: "/v1/acl/policy",
    id: "ID",
    built_in: &[
        ("global-management", MANAGEMENT_POLICY),
        ("builtin/global-read-only", READ_ONLY_POLICY),
    ],
};
pub(crate) const ROLES: RecordTable = RecordTable {
    noun: "role",
    list: "/v1/acl/roles",
    one: "/v1/acl/role",
    id: "ID",
    built_in: &[],
};
/// Auth methods are found by their names only.
pub(crate) const AUTH_METHODS: RecordTable = RecordTable {
    noun: "auth method",
    list: "/v1/acl/auth-methods",
    one: "/v1/acl/auth-method",
    id: "Name",
    built_in: &[],
};
pub(crate) const BINDING_RULES: RecordTable = RecordTable {
    noun: "binding rule",
    list: "/v1/acl/binding-rules",
    one: "/v1/acl/binding-rule",
    id: "ID",
    built_in: &[],
};

/// A kind of ACL records, with its paths in the API.
pub(crate) struct RecordTable {
    noun: &'static str,
    list: &'static str,
    one: &'static str,
    /// Member with the id.
    id: &'static str,
    /// Names that can be used instead of an id.
    built_in: &'static [(&'static str, &'static str)],
}

/// Selects a policy or role.
#[derive(clap::Args)]
pub(super) struct IdOrNameArgs {
    /// Id, or a unique prefix
    #[arg(long, required_unless_present = "name")]
    id: Option<String>,
    /// Name, instead of the id
    #[arg(long, conflicts_with = "id")]
    name: Option<String>,
}

/// Selects a token.
#[derive(clap::Args)]
pub(super) struct AccessorArgs {
    /// Accessor id, or a unique prefix; anonymous: the token of requests without one
    #[arg(long, alias = "id", value_name = "ID")]
    accessor_id: String,
}

impl AccessorArgs {
    /// The whole accessor id.
    pub(super) async fn find(&self, client: &AgentHttpClient) -> Result<String, CliFailure> {
        TOKENS.id_of(client, &self.accessor_id).await
    }
}

impl IdOrNameArgs {
    /// Selects by `id`, or by `name` if there is none.
    pub(crate) const fn new(id: Option<String>, name: Option<String>) -> Self {
        Self { id, name }
    }
}

/// During a migration, Consul gets the request, and versions before 1.17 refuse this list even if it is empty.
fn request_body(record: &Value) -> String {
    let mut record = record.clone();
    if let Some(members) = record.as_object_mut() {
        members.retain(|name, value| name != "TemplatedPolicies" || value.get(0).is_some());
    }
    record.to_string()
}

impl RecordTable {
    /// The whole id of a record. `beginning`: as much of it as is needed to recognize the record.
    pub(super) async fn id_of(
        &self,
        client: &AgentHttpClient,
        beginning: &str,
    ) -> Result<String, CliFailure> {
        let mut built_in = self.built_in.iter();
        if let Some((_, id)) = built_in.find(|(name, _)| *name == beginning) {
            return Ok((*id).to_owned());
        }
        if require_path_segment(beginning)?.len() == UUID_CHARS {
            return Ok(beginning.to_owned());
        }
        let rows = client.get(self.list, &[]).await;
        let rows = rows.map_err(|failure| {
            failure.context(&format!("Error determining the {} ID", self.noun))
        })?;
        self.complete_id(&rows, beginning)
    }

    fn complete_id(&self, rows: &Value, beginning: &str) -> Result<String, CliFailure> {
        let rows = rows.as_array().into_iter().flatten();
        let ids = rows.map(|row| field_text(row, self.id));
        let mut found = ids.filter(|id| id.starts_with(beginning));
        let noun = self.noun;
        match (found.next(), found.next()) {
            (Some(id), None) => Ok(id),
            (None, _) => Err(CliFailure::new(
                CliExit::NotFound,
                format!("No such {noun} ID with prefix: {beginning}"),
            )),
            (Some(_), Some(_)) => Err(CliFailure::usage(format!(
                "Partial {noun} ID is not unique: {beginning}"
            ))),
        }
    }

    /// The record that the flags select.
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
                self.read(client, &format!("name/{name}"), &[]).await
            }
        }
    }

    /// Reads a record. `place`: its path below that of all records of its kind, usually its id.
    pub(crate) async fn read(
        &self,
        client: &AgentHttpClient,
        place: &str,
        query: &[(&str, &str)],
    ) -> Result<Value, CliFailure> {
        let path = format!("{}/{place}", self.one);
        let answer = client.send(Method::GET, &path, query, Bytes::new()).await?;
        let name = place.trim_start_matches("name/");
        if answer.status == StatusCode::NOT_FOUND {
            let text = format!("There is no {} {name:?}", self.noun);
            return Err(CliFailure::new(CliExit::NotFound, text));
        }
        if !answer.status.is_success() {
            let what = format!("Error reading {} {name:?}", self.noun);
            return Err(answer.failure_of_status().context(&what));
        }
        answer.json()
    }

    pub(crate) async fn list(
        &self,
        client: &AgentHttpClient,
        query: &[(&str, &str)],
    ) -> Result<Value, CliFailure> {
        client.get(self.list, query).await
    }

    /// Creates a record, and returns it as it was stored.
    pub(crate) async fn create(
        &self,
        client: &AgentHttpClient,
        record: &Value,
    ) -> Result<Value, CliFailure> {
        let created = client.put(self.one, &[], request_body(record)).await;
        let what = format!("Failed to create new {}", self.noun);
        created.map_err(|failure| failure.context(&what))?.json()
    }

    /// Replaces a record that has its id, and returns it as it was stored.
    pub(crate) async fn update(
        &self,
        client: &AgentHttpClient,
        record: &Value,
    ) -> Result<Value, CliFailure> {
        let id = field_text(record, self.id);
        let path = format!("{}/{id}", self.one);
        let updated = client.put(&path, &[], request_body(record)).await;
        let what = format!("Error updating {} {id:?}", self.noun);
        updated.map_err(|failure| failure.context(&what))?.json()
    }

    /// Deletes the record with this whole id.
    pub(super) async fn delete(&self, client: &AgentHttpClient, id: &str) -> CliResult {
        let path = format!("{}/{id}", self.one);
        let noun = self.noun;
        let deleted = client.call(Method::DELETE, &path, &[], Bytes::new()).await;
        deleted.map_err(|failure| failure.context(&format!("Error deleting {noun} {id:?}")))?;
        let mut subject = noun.to_owned();
        subject[..1].make_ascii_uppercase();
        output::print_result(
            client.format(),
            format!("{subject} {id:?} deleted successfully"),
            json!({"deleted": id}),
        )
    }

    /// What a record of this kind is called in texts.
    pub(crate) const fn noun(&self) -> &'static str {
        self.noun
    }

    /// The whole id of a record that was read.
    pub(crate) fn id_in(&self, record: &Value) -> String {
        field_text(record, self.id)
    }
}

/// Whether every cluster has a record with this id.
pub(crate) fn is_built_in(id: &str) -> bool {
    id.starts_with("00000000-0000-0000-0000-0000000000")
}

/// Prints a record or a list of them: as JSON, or as text that ends with an empty line, as in Consul.
pub(super) fn print(
    client: &AgentHttpClient,
    record: &Value,
    text: impl FnOnce(&Value) -> String,
) -> CliResult {
    if client.format() == OutputFormat::Json {
        return output::json(record);
    }
    match text(record) {
        nothing if nothing.is_empty() => Ok(()),
        text => output::text(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_beginning_of_an_id_must_be_unique() {
        let rows =
            json!([{"AccessorID": "7a1c-1"}, {"AccessorID": "7a1c-2"}, {"AccessorID": "9f"}]);
        let complete = |beginning: &str| {
            let found = TOKENS.complete_id(&rows, beginning);
            found.unwrap_or_else(|failure| failure.to_string())
        };
        assert_eq!(complete("9"), "9f");
        assert_eq!(complete("7a1c-2"), "7a1c-2");
        assert_eq!(complete("7a1c"), "Partial token ID is not unique: 7a1c");
        assert_eq!(complete("b"), "No such token ID with prefix: b");
    }
}
