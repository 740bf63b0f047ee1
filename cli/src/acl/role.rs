//! `weft acl role create|read|update|list|delete`.

use clap::Args;
use weft_api::acl::{AclGrantLists, AclRoleRecord};

use super::grants::{GrantArgs, TemplatedPolicyArgs, append, suggest_link};
use super::record::{IdOrNameArgs, ROLES, print};
use super::text;
use super::token_update::TemplatedPolicyChangeArgs;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliFailure, CliResult};
use crate::stored_record::decode_with_nulls;
use crate::with_client;

/// Manage roles: grants that several tokens share
#[derive(Args)]
#[command(
    after_help = "Examples:\n  weft acl role create -name=shop -service-identity=web -service-identity=db\n  weft acl role read -name=ops"
)]
pub(super) struct RoleArgs {
    #[command(subcommand)]
    what: RoleSubcommand,
}

#[derive(clap::Subcommand)]
enum RoleSubcommand {
    /// Create a role
    #[command(
        after_help = "Examples:\n  weft acl role create -name=shop -service-identity=web -service-identity=db\n  weft acl role create -name=readers -policy-name=builtin/global-read-only"
    )]
    Create(RoleCreateArgs),
    /// Delete a role, and remove it from all tokens
    #[command(
        after_help = "Examples:\n  weft acl role delete -name=ops\n  weft acl role delete -o json -name=ops"
    )]
    Delete(RoleDeleteArgs),
    /// List all roles
    #[command(after_help = "Examples:\n  weft acl role list\n  weft acl role list -o json")]
    List(RoleListArgs),
    /// Show a role
    #[command(
        after_help = "Examples:\n  weft acl role read -name=ops\n  weft acl role read -name=ops -o json"
    )]
    Read(RoleReadArgs),
    /// Add grants to a role; the change applies to all tokens with the role
    #[command(
        after_help = "Examples:\n  weft acl role update -name=ops -policy-name=kv-app\n  weft acl role update -name=ops -no-merge -service-identity=web"
    )]
    Update(RoleUpdateArgs),
}

#[derive(Args)]
struct RoleCreateArgs {
    /// Name of the role
    #[arg(long)]
    name: String,
    /// Description of the role
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    #[command(flatten)]
    grants: GrantArgs,
    #[command(flatten)]
    templated: TemplatedPolicyArgs,
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct RoleUpdateArgs {
    /// ID of the role, or a unique prefix
    #[arg(long, required_unless_present = "name")]
    id: Option<String>,
    /// New name; without -id, the name of the role to change
    #[arg(long)]
    name: Option<String>,
    /// New description
    #[arg(long)]
    description: Option<String>,
    #[command(flatten)]
    grants: GrantArgs,
    #[command(flatten)]
    templated: TemplatedPolicyChangeArgs,
    /// Clear all fields that are not set by a flag, except for the name
    #[arg(long)]
    no_merge: bool,
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct RoleReadArgs {
    #[command(flatten)]
    which: IdOrNameArgs,
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct RoleListArgs {
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct RoleDeleteArgs {
    #[command(flatten)]
    which: IdOrNameArgs,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: RoleArgs) -> CliResult {
    match args.what {
        RoleSubcommand::Create(args) => with_client(&args.client, |client| create(client, &args)),
        RoleSubcommand::Delete(args) => with_client(&args.client, |client| delete(client, &args)),
        RoleSubcommand::List(args) => with_client(&args.client, |client| list(client, args.meta)),
        RoleSubcommand::Read(args) => with_client(&args.client, |client| read(client, &args)),
        RoleSubcommand::Update(args) => with_client(&args.client, |client| update(client, &args)),
    }
}

async fn create(client: AgentHttpClient, args: &RoleCreateArgs) -> CliResult {
    let mut grants = args.grants.lists(&client).await?;
    grants.templated_policies = args.templated.list()?;
    if grants == AclGrantLists::default() {
        let text = "Cannot create a role without specifying -policy-name, -policy-id, -service-identity, \
                    -node-identity, -templated-policy-file or -templated-policy at least once";
        return Err(CliFailure::usage(text));
    }
    let role = AclRoleRecord {
        name: args.name.clone(),
        description: args.description.clone(),
        grants,
        ..AclRoleRecord::default()
    };
    let created = ROLES.create(&client, &role).await;
    let role = suggest_link(&client, &role.grants, created).await?;
    print(&client, &role, |role| text::role(role, args.meta))
}

async fn update(client: AgentHttpClient, args: &RoleUpdateArgs) -> CliResult {
    let which = IdOrNameArgs::new(args.id.clone(), args.name.clone());
    let mut role: AclRoleRecord = decode_with_nulls(&ROLES.find(&client, &which).await?)?;
    if args.no_merge {
        role = AclRoleRecord {
            id: role.id,
            name: role.name,
            ..AclRoleRecord::default()
        };
    }
    role.name = args.name.clone().unwrap_or(role.name);
    role.description = args.description.clone().unwrap_or(role.description);
    append(&mut role.grants, args.grants.lists(&client).await?);
    args.templated.apply(&mut role.grants)?;
    let updated = ROLES.update(&client, &role).await;
    let role = suggest_link(&client, &role.grants, updated).await?;
    print(&client, &role, |role| text::role(role, args.meta))
}

async fn read(client: AgentHttpClient, args: &RoleReadArgs) -> CliResult {
    let role = ROLES.find(&client, &args.which).await?;
    print(&client, &role, |role| text::role(role, args.meta))
}

async fn list(client: AgentHttpClient, meta: bool) -> CliResult {
    let roles = ROLES.list_for_user(&client, &[]).await?;
    print(&client, &roles, |roles: &Vec<_>| text::roles(roles, meta))
}

async fn delete(client: AgentHttpClient, args: &RoleDeleteArgs) -> CliResult {
    let role = ROLES.find(&client, &args.which).await?;
    ROLES.delete(&client, &ROLES.id_in(&role)).await
}
