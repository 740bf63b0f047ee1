//! `weft acl policy create|read|update|list|delete`.

use clap::Args;
use weft_api::acl::{AclPolicyRecord, AclRecordRevision};

use super::record::{IdOrNameArgs, POLICIES, print};
use super::{text, text_argument};
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::CliResult;
use crate::stored_record::decode_with_nulls;
use crate::with_client;

/// Manage policies: named sets of rules
#[derive(Args)]
#[command(
    after_help = "Examples:\n  weft acl policy create -name=kv-team -rules='key_prefix \"team/\" { policy = \"write\" }'\n  weft acl policy list"
)]
pub(super) struct PolicyArgs {
    #[command(subcommand)]
    what: PolicySubcommand,
}

#[derive(clap::Subcommand)]
enum PolicySubcommand {
    /// Create a policy
    #[command(
        after_help = "Examples:\n  weft acl policy create -name=kv-shop -rules='key_prefix \"shop/\" { policy = \"write\" }'\n  weft acl policy create -name=kv-shop -description='keys of the shop' -rules=@rules.hcl\n  weft acl policy create -name=no-secrets -rules='key_glob \"apps/*/secrets/**\" { policy = \"deny\" }'"
    )]
    Create(PolicyCreateArgs),
    /// Delete a policy, and remove it from all tokens and roles
    #[command(
        after_help = "Examples:\n  weft acl policy delete -name=kv-app\n  weft acl policy delete -o json -name=kv-app"
    )]
    Delete(PolicyDeleteArgs),
    /// List all policies, without their rules
    #[command(after_help = "Examples:\n  weft acl policy list\n  weft acl policy list -o json")]
    List(PolicyListArgs),
    /// Show a policy with its rules
    #[command(
        after_help = "Examples:\n  weft acl policy read -name=kv-app\n  weft acl policy read -id=global-management -o json"
    )]
    Read(PolicyReadArgs),
    /// Change a policy; the change applies to all tokens and roles with the policy
    ///
    /// Fields that no flag sets keep their values.
    #[command(
        after_help = "Examples:\n  weft acl policy update -name=kv-app -rules=@rules.hcl\n  weft acl policy update -name=kv-app -valid-datacenter=dc1"
    )]
    Update(PolicyUpdateArgs),
}

#[derive(Args)]
struct PolicyCreateArgs {
    /// Name of the policy
    #[arg(long)]
    name: String,
    /// Rules in HCL or JSON; @file reads a file, - reads standard input
    #[arg(long, default_value = "", hide_default_value = true)]
    rules: String,
    /// Description of the policy
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    /// Datacenter in which the policy is valid; may be repeated. Default: all
    #[arg(long, value_name = "NAME")]
    valid_datacenter: Vec<String>,
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct PolicyUpdateArgs {
    /// ID of the policy, or a unique prefix
    #[arg(long, required_unless_present = "name")]
    id: Option<String>,
    /// New name; without -id, the name of the policy to change
    #[arg(long)]
    name: Option<String>,
    /// New rules in HCL or JSON; @file reads a file, - reads standard input
    #[arg(long)]
    rules: Option<String>,
    /// New description
    #[arg(long)]
    description: Option<String>,
    /// Datacenter in which the policy is valid; may be repeated
    #[arg(long, value_name = "NAME")]
    valid_datacenter: Vec<String>,
    /// Clear all fields that are not set by a flag
    #[arg(long)]
    no_merge: bool,
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct PolicyReadArgs {
    #[command(flatten)]
    which: IdOrNameArgs,
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct PolicyListArgs {
    /// Also show the hash and the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct PolicyDeleteArgs {
    #[command(flatten)]
    which: IdOrNameArgs,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: PolicyArgs) -> CliResult {
    match args.what {
        PolicySubcommand::Create(args) => with_client(&args.client, |client| create(client, &args)),
        PolicySubcommand::Delete(args) => with_client(&args.client, |client| delete(client, &args)),
        PolicySubcommand::List(args) => with_client(&args.client, |client| list(client, args.meta)),
        PolicySubcommand::Read(args) => with_client(&args.client, |client| read(client, &args)),
        PolicySubcommand::Update(args) => with_client(&args.client, |client| update(client, &args)),
    }
}

async fn create(client: AgentHttpClient, args: &PolicyCreateArgs) -> CliResult {
    let policy = AclPolicyRecord {
        name: args.name.clone(),
        description: args.description.clone(),
        rules: text_argument("-rules", &args.rules)?,
        datacenters: args.valid_datacenter.clone(),
        ..AclPolicyRecord::default()
    };
    let policy = POLICIES.create(&client, &policy).await?;
    print(&client, &policy, |policy| text::policy(policy, args.meta))
}

async fn update(client: AgentHttpClient, args: &PolicyUpdateArgs) -> CliResult {
    let which = IdOrNameArgs::new(args.id.clone(), args.name.clone());
    let mut policy: AclPolicyRecord = decode_with_nulls(&POLICIES.find(&client, &which).await?)?;
    policy.revision = AclRecordRevision::default();
    if args.no_merge {
        policy = AclPolicyRecord {
            id: policy.id,
            ..AclPolicyRecord::default()
        };
    }
    policy.name = args.name.clone().unwrap_or(policy.name);
    policy.description = args.description.clone().unwrap_or(policy.description);
    if let Some(rules) = &args.rules {
        policy.rules = text_argument("-rules", rules)?;
    }
    if !args.valid_datacenter.is_empty() {
        policy.datacenters.clone_from(&args.valid_datacenter);
    }
    let policy = POLICIES.update(&client, &policy).await?;
    print(&client, &policy, |policy| text::policy(policy, args.meta))
}

async fn read(client: AgentHttpClient, args: &PolicyReadArgs) -> CliResult {
    let policy = POLICIES.find(&client, &args.which).await?;
    print(&client, &policy, |policy| text::policy(policy, args.meta))
}

async fn list(client: AgentHttpClient, meta: bool) -> CliResult {
    let policies = POLICIES.list_for_user(&client, &[]).await?;
    print(&client, &policies, |policies: &Vec<_>| {
        text::policies(policies, meta)
    })
}

async fn delete(client: AgentHttpClient, args: &PolicyDeleteArgs) -> CliResult {
    let policy = POLICIES.find(&client, &args.which).await?;
    POLICIES.delete(&client, &POLICIES.id_in(&policy)).await
}
