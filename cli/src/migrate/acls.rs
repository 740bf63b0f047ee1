//! `weft migrate acls`: copies policies, roles, auth methods, binding rules and tokens from a Consul cluster.
//!
//! The kinds are copied in that order, because later records refer to earlier ones. Existing records are not changed.

use std::collections::BTreeSet;
use std::path::PathBuf;

use http::Method;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use weft_catalog::acl::ANONYMOUS_ACCESSOR;
use weft_config::stderr::note;

use super::api::{is_feature_absent, send};
use crate::acl::record::{
    AUTH_METHODS, BINDING_RULES, POLICIES, ROLES, RecordTable, TOKENS, is_built_in,
};
use crate::client::{AgentHttpClient, ClientArgs, decode};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, OutputFormat, row};

/// Members that mean the same in both clusters. Ids, indexes and hashes are new. Those about namespaces and partitions go
/// along so that the target refuses the record, which would grant more without them.
const MEMBERS: &[&str] = &[
    "AccessorID",
    "AuthMethod",
    "BindName",
    "BindType",
    "BindVars",
    "Config",
    "Datacenters",
    "Description",
    "DisplayName",
    "ExpirationTime",
    "Local",
    "MaxTokenTTL",
    "Name",
    "Namespace",
    "NamespaceRules",
    "NodeIdentities",
    "Partition",
    "Rules",
    "SecretID",
    "Selector",
    "ServiceIdentities",
    "TemplatedPolicies",
    "TokenLocality",
    "TokenNameFormat",
    "Type",
];
/// Links to other records, which have other ids in the target.
const LINKS: [&str; 2] = ["Policies", "Roles"];

/// Copy ACLs from a Consul cluster: policies, roles, tokens, auth methods and binding rules
///
/// Tokens keep their secrets, so that clients need no change. Existing records are not touched: the command can be
/// repeated.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft migrate acls -from=10.0.0.1:8500 -from-token-file=consul.token\n  weft migrate acls -from=10.0.0.1:8500 -from-token-file=consul.token -o json"
)]
pub(super) struct MigrateAclsArgs {
    /// Address of a Consul agent
    #[arg(long, value_name = "ADDRESS")]
    from: String,
    /// File with a Consul token that has the permission acl = "write"
    #[arg(long, value_name = "FILE")]
    from_token_file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: &MigrateAclsArgs) -> CliResult {
    let source = ClientArgs {
        http_addr: Some(args.from.clone()),
        token_file: Some(args.from_token_file.clone()),
        ..ClientArgs::default()
    };
    crate::with_client(&args.client, async |target: AgentHttpClient| {
        let source = AgentHttpClient::new(&source)?;
        let policies = send(&source, Method::GET, "/v1/acl/policies", &[], &Value::Null).await?;
        if is_feature_absent(&policies) {
            note!(
                "the cluster at {} has ACLs disabled, so there is nothing to copy",
                args.from
            );
            return print_copied(target.format(), &[]);
        }
        let mut copied = Vec::new();
        for table in [&POLICIES, &ROLES, &AUTH_METHODS, &BINDING_RULES, &TOKENS] {
            copy_table(table, &source, &target, &mut copied).await?;
        }
        copy_anonymous_token(&source, &target, &mut copied).await?;
        print_copied(target.format(), &copied)
    })
}

/// The fields that identify an ACL record. Each kind of record has only some of them.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct MigratedAclSummary {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "AccessorID")]
    accessor_id: String,
    #[serde(rename = "SecretID")]
    secret_id: String,
    name: String,
    description: String,
    auth_method: String,
    bind_type: String,
    bind_name: String,
    selector: String,
}

impl MigratedAclSummary {
    /// Tokens of logins are not copied: their users log in again.
    fn is_login(&self) -> bool {
        !self.accessor_id.is_empty() && !self.auth_method.is_empty()
    }

    /// Equal for the same record in both clusters.
    fn identity(&self) -> [&str; 6] {
        [
            &self.accessor_id,
            &self.name,
            &self.auth_method,
            &self.bind_type,
            &self.bind_name,
            &self.selector,
        ]
    }
}

/// What happened to a record.
struct CopiedRecord {
    kind: &'static str,
    name: String,
    /// Why the target refused it.
    refusal: Option<String>,
}

/// Copies all records of a kind that the target does not have.
async fn copy_table(
    table: &RecordTable,
    source: &AgentHttpClient,
    target: &AgentHttpClient,
    copied: &mut Vec<CopiedRecord>,
) -> CliResult {
    let known = table
        .list(target, &[])
        .await
        .map_err(|why| why.context("weft"))?;
    let known: Vec<MigratedAclSummary> = decode(&known)?;
    let known: BTreeSet<_> = known.iter().map(MigratedAclSummary::identity).collect();
    let rows = table
        .list(source, &[])
        .await
        .map_err(|why| why.context("Consul"))?;
    for row in rows.as_array().into_iter().flatten() {
        let id = table.id_in(row);
        let summary: MigratedAclSummary = decode(row)?;
        if is_built_in(&id) || summary.is_login() || known.contains(&summary.identity()) {
            continue;
        }
        let record = portable(&table.read(source, &id, &[]).await?)?;
        let written = table.create(target, &record).await;
        copied.push(CopiedRecord::new(table, &summary, written));
    }
    Ok(())
}

/// Takes over what requests without a token may do, unless that is configured in the target already.
async fn copy_anonymous_token(
    source: &AgentHttpClient,
    target: &AgentHttpClient,
    copied: &mut Vec<CopiedRecord>,
) -> CliResult {
    let theirs = TOKENS.read(source, ANONYMOUS_ACCESSOR, &[]).await?;
    let ours = TOKENS.read(target, ANONYMOUS_ACCESSOR, &[]).await?;
    let granted = grants(&theirs)?;
    if granted.is_empty() || !grants(&ours)?.is_empty() {
        return Ok(());
    }
    let description = decode::<MigratedAclSummary>(&ours)?.description;
    let mut record = granted;
    record.insert("AccessorID".to_owned(), ANONYMOUS_ACCESSOR.into());
    record.insert("Description".to_owned(), description.into());
    let written = TOKENS.update(target, &record).await;
    copied.push(CopiedRecord::new(&TOKENS, &decode(&theirs)?, written));
    Ok(())
}

/// The lists of a token that grant something.
fn grants(token: &Value) -> Result<Map<String, Value>, CliFailure> {
    let mut lists = members(token)?;
    lists.retain(|_, value| value.as_array().is_some_and(|list| !list.is_empty()));
    Ok(lists)
}

/// The record as the target creates it.
fn portable(record: &Value) -> Result<Value, CliFailure> {
    if decode::<MigratedAclSummary>(record)?.secret_id == "<hidden>" {
        let text = "Consul does not show the secrets of its tokens";
        return Err(CliFailure::new(CliExit::Denied, text)
            .hint("-from-token-file needs a token with acl = \"write\""));
    }
    Ok(members(record)?.into())
}

/// The members that go along. Links name other records, since these have other ids in the target.
fn members(record: &Value) -> Result<Map<String, Value>, CliFailure> {
    let mut kept = Map::new();
    for (member, value) in record.as_object().into_iter().flatten() {
        if LINKS.contains(&member.as_str()) {
            let links: Vec<MigratedAclSummary> = decode(value)?;
            let by_name = links.iter().map(|link| json!({"Name": link.name}));
            kept.insert(member.clone(), by_name.collect());
        } else if MEMBERS.contains(&member.as_str()) {
            kept.insert(member.clone(), value.clone());
        }
    }
    Ok(kept)
}

impl CopiedRecord {
    fn new(
        table: &RecordTable,
        row: &MigratedAclSummary,
        written: Result<Value, CliFailure>,
    ) -> Self {
        let names = [&row.name, &row.description, &row.accessor_id, &row.id];
        let name = names.into_iter().find(|name| !name.is_empty());
        Self {
            kind: table.noun(),
            name: name.cloned().unwrap_or_default(),
            refusal: written.err().map(|failure| failure.to_string()),
        }
    }
}

fn print_copied(format: OutputFormat, copied: &[CopiedRecord]) -> CliResult {
    if format == OutputFormat::Json {
        let rows = copied.iter();
        let rows =
            rows.map(|one| json!({"Kind": one.kind, "Name": one.name, "Refusal": one.refusal}));
        output::json(&rows.collect::<Vec<_>>().into())?;
    } else {
        let mut rows = vec![row(["Kind", "Name", "Result"])];
        let result = |one: &CopiedRecord| match &one.refusal {
            None => "copied".to_owned(),
            Some(why) => format!("refused: {why}"),
        };
        rows.extend(
            copied
                .iter()
                .map(|one| row([one.kind, &one.name, &result(one)])),
        );
        output::table(&rows)?;
    }
    match copied.iter().filter(|one| one.refusal.is_some()).count() {
        0 => Ok(()),
        count => Err(CliFailure::new(
            CliExit::Negative,
            format!("{count} records were refused; all others are copied"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(record: &Value) -> MigratedAclSummary {
        decode(record).unwrap()
    }

    #[test]
    fn a_token_keeps_its_ids_and_names_its_policies() {
        let theirs = json!({
            "AccessorID": "a1", "SecretID": "s1", "Description": "ci", "Hash": "x", "CreateIndex": 7, "Legacy": false,
            "Policies": [{"ID": "p1", "Name": "kv"}], "ServiceIdentities": [{"ServiceName": "web"}],
        });
        let ours = json!({
            "AccessorID": "a1", "SecretID": "s1", "Description": "ci",
            "Policies": [{"Name": "kv"}], "ServiceIdentities": [{"ServiceName": "web"}],
        });
        assert_eq!(portable(&theirs).unwrap(), ours);
        assert_eq!(
            summary(&theirs).identity(),
            summary(&json!({"AccessorID": "a1"})).identity()
        );
        let hidden = portable(&json!({"SecretID": "<hidden>"})).unwrap_err();
        assert!(hidden.to_string().contains("does not show"), "{hidden}");
    }

    #[test]
    fn a_record_keeps_what_limits_it_to_a_namespace() {
        let method = json!({
            "Name": "jobs", "Namespace": "staging", "Partition": "eu", "NamespaceRules": [{"BindNamespace": "${value.ns}"}],
        });
        assert_eq!(portable(&method).unwrap(), method);
    }

    #[test]
    fn tokens_of_logins_stay_behind() {
        assert!(summary(&json!({"AccessorID": "a1", "AuthMethod": "k8s"})).is_login());
        assert!(!summary(&json!({"AccessorID": "a1"})).is_login());
        assert!(!summary(&json!({"ID": "b1", "AuthMethod": "k8s"})).is_login());
    }
}
