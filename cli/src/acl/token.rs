//! `weft acl token create|read|list|delete|clone`; see `token_update` for `update`.

use clap::Args;
use serde_json::{Value, json};
use weft_api::acl::{AclGrantLists, AclServiceIdentityGrant, AclTokenRecord};

use super::grants::{
    GrantArgs, TemplatedPolicyArgs, append, links, node_identity, suggest_link, templated_policy,
};
use super::record::{AccessorArgs, ROLES, TOKENS, print};
use super::token_update::{self, TokenUpdateArgs};
use super::{expanded, text};
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::with_client;

/// Manage tokens
///
/// A token has an accessor ID, which identifies the token, and a secret ID, which authenticates requests. The secret ID
/// is shown only when the token is created.
#[derive(Args)]
#[command(
    after_help = "Examples:\n  weft acl token create -for-service=web\n  weft acl token read -accessor-id=6a1253d2"
)]
pub(super) struct TokenArgs {
    #[command(subcommand)]
    what: TokenSubcommand,
}

#[derive(clap::Subcommand)]
enum TokenSubcommand {
    /// Create a token with the same permissions as an existing one
    #[command(
        after_help = "Examples:\n  weft acl token clone -accessor-id=6a1253d2\n  weft acl token clone -accessor-id=6a1253d2 -description='for the second CI server'"
    )]
    Clone(TokenCloneArgs),
    /// Create a token, and show its secret ID once
    #[command(
        after_help = "Examples:\n  weft acl token create -for-service=web\n  weft acl token create -for-node=vm-7\n  weft acl token create -policy-name=builtin/global-read-only -expires-ttl=8h"
    )]
    Create(TokenCreateArgs),
    /// Delete a token
    #[command(
        after_help = "Examples:\n  weft acl token delete -accessor-id=6a1253d2\n  weft acl token delete -o json -accessor-id=6a1253d2"
    )]
    Delete(TokenDeleteArgs),
    /// List all tokens
    #[command(after_help = "Examples:\n  weft acl token list\n  weft acl token list -o json")]
    List(TokenListArgs),
    /// Show a token, without its secret ID
    #[command(
        after_help = "Examples:\n  weft acl token read -self\n  weft acl token read -accessor-id=6a1253d2 -expanded"
    )]
    Read(TokenReadArgs),
    /// Change the description and the grants of a token
    ///
    /// Fields that no flag sets keep their values.
    #[command(
        after_help = "Examples:\n  weft acl token update -accessor-id=6a1253d2 -append-service-identity=api\n  weft acl token update -accessor-id=anonymous -append-templated-policy=builtin/dns"
    )]
    Update(TokenUpdateArgs),
}

#[derive(Args)]
struct TokenCreateArgs {
    /// Grant the permissions of a service: register the service and its proxy, and discover other services
    #[arg(long, value_name = "SERVICE")]
    for_service: Option<String>,
    /// Grant the permissions of an agent: register its node, and answer DNS queries
    #[arg(long, value_name = "NODE")]
    for_node: Option<String>,
    #[command(flatten)]
    grants: GrantArgs,
    /// ID of a role, or a unique prefix; may be repeated
    #[arg(long, value_name = "ID")]
    role_id: Vec<String>,
    /// Name of a role; may be repeated
    #[arg(long, value_name = "NAME")]
    role_name: Vec<String>,
    #[command(flatten)]
    templated: TemplatedPolicyArgs,
    /// Description of the token
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    /// Lifetime of the token, 1m to 24h; default: unlimited
    #[arg(long, value_name = "DURATION")]
    expires_ttl: Option<String>,
    /// Make the token valid only in this datacenter
    #[arg(long)]
    local: bool,
    /// Accessor ID, a UUID; default: random
    #[arg(long, value_name = "UUID")]
    accessor: Option<String>,
    /// Secret ID, a UUID; default: random
    #[arg(long, value_name = "UUID")]
    secret: Option<String>,
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct TokenReadArgs {
    /// Accessor ID, or a unique prefix; anonymous selects the token for unauthenticated requests
    #[arg(
        long,
        alias = "id",
        value_name = "ID",
        required_unless_present = "own",
        conflicts_with = "own"
    )]
    accessor_id: Option<String>,
    /// Show the token that this command uses, including its secret ID
    #[arg(long = "self")]
    own: bool,
    /// Also show all rules that apply to the token
    #[arg(long)]
    expanded: bool,
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct TokenListArgs {
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct TokenDeleteArgs {
    #[command(flatten)]
    token: AccessorArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct TokenCloneArgs {
    #[command(flatten)]
    token: AccessorArgs,
    /// Description of the copy; default: the description of the original
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: TokenArgs) -> CliResult {
    match args.what {
        TokenSubcommand::Clone(args) => with_client(&args.client, |client| copy(client, &args)),
        TokenSubcommand::Create(args) => with_client(&args.client, |client| create(client, &args)),
        TokenSubcommand::Delete(args) => with_client(&args.client, |client| delete(client, &args)),
        TokenSubcommand::List(args) => with_client(&args.client, |client| list(client, args.meta)),
        TokenSubcommand::Read(args) => with_client(&args.client, |client| read(client, &args)),
        TokenSubcommand::Update(args) => token_update::run(&args),
    }
}

async fn create(client: AgentHttpClient, args: &TokenCreateArgs) -> CliResult {
    let mut token = AclTokenRecord {
        accessor_id: args.accessor.clone().unwrap_or_default(),
        secret_id: args.secret.clone().unwrap_or_default(),
        description: args.description.clone(),
        local: args.local,
        expiration_ttl: args.expires_ttl.clone(),
        grants: args.grants.lists(&client).await?,
        ..AclTokenRecord::default()
    };
    token.grants.roles = links(&client, &ROLES, &args.role_id, &args.role_name).await?;
    token.grants.templated_policies = args.templated.list()?;
    if let Some(service) = &args.for_service {
        grant_service(&mut token, service);
    }
    if let Some(node) = &args.for_node {
        let datacenter = datacenter(&client, &args.client).await?;
        grant_node(&mut token, node, &datacenter);
    }
    if token.grants == AclGrantLists::default() {
        let text = "Cannot create a token without specifying -policy-name, -policy-id, -role-name, -role-id, \
                    -service-identity, -node-identity, -templated-policy, or -templated-policy-file at least once";
        return Err(CliFailure::usage(text).hint(
            "for one service: -for-service=NAME; for the agent of one machine: -for-node=NAME",
        ));
    }
    let created = TOKENS.create(&client, &token).await;
    let token = suggest_link(&client, &token.grants, created).await?;
    print(&client, &token, |token| text::token(token, args.meta))
}

/// Adds grants to the token, and sets `description` unless the token already has a description.
fn grant(token: &mut AclTokenRecord, new: AclGrantLists, description: String) {
    append(&mut token.grants, new);
    if token.description.is_empty() {
        token.description = description;
    }
}

fn grant_service(token: &mut AclTokenRecord, service: &str) {
    let identity = AclServiceIdentityGrant {
        service_name: service.to_owned(),
        ..AclServiceIdentityGrant::default()
    };
    let new = AclGrantLists {
        service_identities: vec![identity],
        ..AclGrantLists::default()
    };
    grant(token, new, format!("Service {service}"));
}

/// Grants the same permissions that a machine receives when it joins with a join token.
fn grant_node(token: &mut AclTokenRecord, node: &str, datacenter: &str) {
    let new = AclGrantLists {
        node_identities: vec![node_identity(node, datacenter)],
        templated_policies: vec![templated_policy("builtin/dns", Value::Null)],
        ..AclGrantLists::default()
    };
    grant(token, new, format!("Agent of {node}"));
}

/// Returns the datacenter selected with `-datacenter`, falling back to the agent's datacenter.
async fn datacenter(client: &AgentHttpClient, args: &ClientArgs) -> Result<String, CliFailure> {
    if let Some(datacenter) = &args.datacenter {
        return Ok(datacenter.clone());
    }
    // The list is sorted by distance, so the agent's datacenter is first.
    let all: Vec<String> = client.get_as("/v1/catalog/datacenters", &[]).await?;
    all.into_iter().next().ok_or_else(|| {
        let text = "the agent does not know its datacenter yet";
        CliFailure::new(CliExit::Negative, text).hint("set it with -datacenter")
    })
}

async fn read(client: AgentHttpClient, args: &TokenReadArgs) -> CliResult {
    let mut place = match &args.accessor_id {
        Some(id) => TOKENS.id_of(&client, id).await?,
        None => "self".to_owned(),
    };
    if args.expanded && args.own {
        // The API returns the rules only for a read by accessor ID, so look up the ID first.
        place = TOKENS.id_in(&TOKENS.read(&client, &place, &[]).await?);
    }
    if args.expanded {
        let token = TOKENS
            .read(&client, &place, &[("expanded", "true")])
            .await?;
        return print(&client, &token, |token| {
            expanded::expanded_token(token, args.meta)
        });
    }
    let token = TOKENS.read(&client, &place, &[]).await?;
    print(&client, &token, |token| text::token(token, args.meta))
}

async fn list(client: AgentHttpClient, meta: bool) -> CliResult {
    let tokens = TOKENS.list_for_user(&client, &[]).await?;
    print(&client, &tokens, |tokens: &Vec<_>| {
        text::tokens(tokens, meta)
    })
}

async fn delete(client: AgentHttpClient, args: &TokenDeleteArgs) -> CliResult {
    let id = args.token.find(&client).await?;
    TOKENS.delete(&client, &id).await
}

async fn copy(client: AgentHttpClient, args: &TokenCloneArgs) -> CliResult {
    let id = args.token.find(&client).await?;
    let path = format!("/v1/acl/token/{id}/clone");
    let body = json!({"Description": args.description}).to_string();
    let copy = client.put(&path, &[], body).await;
    let copy = copy.map_err(|failure| failure.context("Error cloning token"))?;
    print(&client, &copy.json()?, |token| text::token(token, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn for_service_and_for_node_flags_add_required_grants() {
        let mut token = AclTokenRecord::default();
        grant_service(&mut token, "web");
        assert_eq!(
            json!(token),
            json!({"Description": "Service web", "Local": false, "ServiceIdentities": [{"ServiceName": "web"}]})
        );
        let mut token = weft_api::decode(&json!({"Description": "mine"})).unwrap();
        grant_node(&mut token, "vm-7", "dc1");
        assert_eq!(
            json!(token),
            json!({
                "Description": "mine",
                "Local": false,
                "NodeIdentities": [{"NodeName": "vm-7", "Datacenter": "dc1"}],
                "TemplatedPolicies": [{"TemplateName": "builtin/dns"}],
            })
        );
    }
}
