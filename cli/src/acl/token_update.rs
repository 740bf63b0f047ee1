//! `weft acl token update`: replaces or extends the grants of a token.
//!
//! Unlike Consul, this command preserves identities that are not specified by a flag, unless `-no-merge` is set.

use clap::Args;
use weft_api::acl::{AclGrantLists, AclTokenRecord};

use super::grants::{GrantArgs, TemplateVariableArgs, append, links, templated_policies};
use super::grants::{node_identities, service_identities, suggest_link};
use super::record::{AccessorArgs, POLICIES, ROLES, TOKENS, print};
use super::text;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::CliResult;
use crate::stored_record::decode_with_nulls;
use crate::with_client;

#[derive(Args)]
pub(super) struct TokenUpdateArgs {
    #[command(flatten)]
    token: AccessorArgs,
    /// Description of the token
    #[arg(long)]
    description: Option<String>,
    #[command(flatten)]
    replace: GrantArgs,
    /// ID of a role, or a unique prefix; may be repeated
    #[arg(long, value_name = "ID")]
    role_id: Vec<String>,
    /// Name of a role; may be repeated
    #[arg(long, value_name = "NAME")]
    role_name: Vec<String>,
    #[command(flatten)]
    append: AppendedGrantArgs,
    #[command(flatten)]
    templated: TemplatedPolicyChangeArgs,
    /// Remove the description and all grants that are not set by a flag
    #[arg(long)]
    no_merge: bool,
    /// Keep existing policies; prefer -append-policy-id and -append-policy-name
    #[arg(long, hide = true)]
    merge_policies: bool,
    /// Keep existing roles; prefer -append-role-id and -append-role-name
    #[arg(long, hide = true)]
    merge_roles: bool,
    /// Keep existing service identities; prefer -append-service-identity
    #[arg(long, hide = true)]
    merge_service_identities: bool,
    /// Keep existing node identities; prefer -append-node-identity
    #[arg(long, hide = true)]
    merge_node_identities: bool,
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Flags that append grants instead of replacing the existing grants.
#[derive(Args)]
struct AppendedGrantArgs {
    /// ID of a policy to add, or a unique prefix; may be repeated
    #[arg(long, value_name = "ID", conflicts_with_all = ["policy_id", "policy_name"])]
    append_policy_id: Vec<String>,
    /// Name of a policy to add; may be repeated
    #[arg(long, value_name = "NAME", conflicts_with_all = ["policy_id", "policy_name"])]
    append_policy_name: Vec<String>,
    /// ID of a role to add, or a unique prefix; may be repeated
    #[arg(long, value_name = "ID", conflicts_with_all = ["role_id", "role_name"])]
    append_role_id: Vec<String>,
    /// Name of a role to add; may be repeated
    #[arg(long, value_name = "NAME", conflicts_with_all = ["role_id", "role_name"])]
    append_role_name: Vec<String>,
    /// Service identity to add; may be repeated
    #[arg(long, value_name = "SERVICE", conflicts_with = "service_identity")]
    append_service_identity: Vec<String>,
    /// Node identity to add; may be repeated
    #[arg(long, value_name = "NODE:DATACENTER", conflicts_with = "node_identity")]
    append_node_identity: Vec<String>,
}

/// Flags that append or replace the templated policies of a token or role.
#[derive(Args)]
pub(super) struct TemplatedPolicyChangeArgs {
    /// Name of a templated policy to add
    #[arg(long, value_name = "NAME")]
    append_templated_policy: Option<String>,
    /// File with templated policies to add
    #[arg(long, value_name = "FILE")]
    append_templated_policy_file: Option<String>,
    /// Name of a templated policy that replaces the existing ones
    #[arg(long, value_name = "NAME", conflicts_with_all = ["append_templated_policy", "append_templated_policy_file"])]
    replace_templated_policy: Option<String>,
    /// File with templated policies that replace the existing ones
    #[arg(long, value_name = "FILE", conflicts_with_all = ["append_templated_policy", "append_templated_policy_file"])]
    replace_templated_policy_file: Option<String>,
    #[command(flatten)]
    variables: TemplateVariableArgs,
}

impl TemplatedPolicyChangeArgs {
    /// Changes the templated policies of a token or role.
    pub(super) fn apply(&self, grants: &mut AclGrantLists) -> CliResult {
        let list = |name: &Option<String>, file: &Option<String>| {
            templated_policies(name.as_deref(), file.as_deref(), &self.variables)
        };
        let replacing = list(
            &self.replace_templated_policy,
            &self.replace_templated_policy_file,
        )?;
        let added = list(
            &self.append_templated_policy,
            &self.append_templated_policy_file,
        )?;
        replace(&mut grants.templated_policies, replacing, false);
        grants.templated_policies.extend(added);
        Ok(())
    }
}

/// Replaces `list` with `new`, unless `new` is empty. If `merges` is true, appends `new` to `list` instead.
fn replace<T>(list: &mut Vec<T>, new: Vec<T>, merges: bool) {
    if !new.is_empty() && !merges {
        list.clear();
    }
    list.extend(new);
}

pub(super) fn run(args: &TokenUpdateArgs) -> CliResult {
    with_client(&args.client, |client| update(client, args))
}

async fn update(client: AgentHttpClient, args: &TokenUpdateArgs) -> CliResult {
    let id = args.token.find(&client).await?;
    let mut token: AclTokenRecord = decode_with_nulls(&TOKENS.read(&client, &id, &[]).await?)?;
    if args.no_merge {
        token.description.clear();
        token.grants = AclGrantLists::default();
    }
    if let Some(description) = &args.description {
        token.description.clone_from(description);
    }
    change_grants(&client, args, &mut token.grants).await?;
    let updated = TOKENS.update(&client, &token).await;
    let token = suggest_link(&client, &token.grants, updated).await?;
    print(&client, &token, |token| text::token(token, args.meta))
}

async fn change_grants(
    client: &AgentHttpClient,
    args: &TokenUpdateArgs,
    grants: &mut AclGrantLists,
) -> CliResult {
    let new = args.replace.lists(client).await?;
    let roles = links(client, &ROLES, &args.role_id, &args.role_name).await?;
    replace(&mut grants.policies, new.policies, args.merge_policies);
    replace(&mut grants.roles, roles, args.merge_roles);
    replace(
        &mut grants.node_identities,
        new.node_identities,
        args.merge_node_identities,
    );
    if !new.service_identities.is_empty() && !args.merge_service_identities {
        grants.service_identities.clear();
    }

    let flags = &args.append;
    let appended_services = service_identities(&flags.append_service_identity)?;
    let added = AclGrantLists {
        policies: links(
            client,
            &POLICIES,
            &flags.append_policy_id,
            &flags.append_policy_name,
        )
        .await?,
        roles: links(
            client,
            &ROLES,
            &flags.append_role_id,
            &flags.append_role_name,
        )
        .await?,
        // Appending replaces an existing identity of the same service.
        service_identities: [new.service_identities, appended_services].concat(),
        node_identities: node_identities(&flags.append_node_identity)?,
        templated_policies: Vec::new(),
    };
    append(grants, added);
    args.templated.apply(grants)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[derive(Parser)]
    struct TokenUpdateTestCommand {
        #[command(flatten)]
        args: TokenUpdateArgs,
    }

    #[test]
    fn update_changes_only_specified_grants() {
        let kv = json!({"ID": "p1", "Name": "kv"});
        let ops = json!({"Name": "ops"});
        let web = json!([{"ServiceName": "web"}]);
        for (flags, policies) in [
            ("", json!([kv])),
            ("--policy-name=ops", json!([ops])),
            ("--policy-name=ops --merge-policies", json!([kv, ops])),
            ("--append-policy-name=ops", json!([kv, ops])),
            (
                "--service-identity=web --merge-service-identities",
                json!([kv]),
            ),
        ] {
            let line = format!("update --accessor-id=a1 {flags}");
            let args = TokenUpdateTestCommand::parse_from(line.split_whitespace()).args;
            let stored = json!({"Policies": [kv], "ServiceIdentities": web});
            let mut grants = weft_api::decode(&stored).unwrap();
            // Names are resolved by the servers, so no request is sent.
            let changed = with_client(&args.client, async |client| {
                change_grants(&client, &args, &mut grants).await
            });
            changed.unwrap();
            let expected = json!({"Policies": policies, "ServiceIdentities": web});
            assert_eq!(json!(grants), expected, "{flags}");
        }
    }
}
