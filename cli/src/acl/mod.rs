//! `weft acl …`: tokens, policies, roles, auth methods and binding rules.
//!
//! The commands have the flags and output of `consul acl`; see "Consul ACL (CLI)" in Consul's documentation.

mod agent_token;
mod auth_method;
mod authorize;
mod binding_rule;
mod bootstrap;
mod expanded;
mod grants;
mod policy;
pub(crate) mod record;
mod report;
mod role;
mod templated_policy;
mod text;
mod token;
mod token_update;
mod why;

use crate::failure::{CliFailure, CliResult};
use crate::input::read_value_argument;

/// Manage access control: tokens, policies, roles and logins
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft acl token create -for-service=web\n  weft acl why service:write web"
)]
pub struct AclArgs {
    /// In a box, because some of these commands have many more flags than all others.
    #[command(subcommand)]
    what: Box<AclSubcommand>,
}

#[derive(clap::Subcommand)]
enum AclSubcommand {
    AuthMethod(auth_method::AuthMethodArgs),
    Authorize(authorize::AuthorizeArgs),
    BindingRule(binding_rule::BindingRuleArgs),
    Bootstrap(bootstrap::BootstrapArgs),
    Policy(policy::PolicyArgs),
    Report(report::AclReportArgs),
    Role(role::RoleArgs),
    SetAgentToken(agent_token::SetAgentTokenArgs),
    TemplatedPolicy(templated_policy::TemplatedPolicyCommandArgs),
    Token(token::TokenArgs),
    Why(why::WhyArgs),
}

pub fn run(args: AclArgs) -> CliResult {
    match *args.what {
        AclSubcommand::AuthMethod(args) => auth_method::run(args),
        AclSubcommand::Authorize(args) => authorize::run(&args),
        AclSubcommand::BindingRule(args) => binding_rule::run(args),
        AclSubcommand::Bootstrap(args) => bootstrap::run(&args),
        AclSubcommand::Policy(args) => policy::run(args),
        AclSubcommand::Report(args) => report::run(&args),
        AclSubcommand::Role(args) => role::run(args),
        AclSubcommand::SetAgentToken(args) => agent_token::run(&args),
        AclSubcommand::TemplatedPolicy(args) => templated_policy::run(args),
        AclSubcommand::Token(args) => token::run(args),
        AclSubcommand::Why(args) => why::run(&args),
    }
}

/// Returns the value of an argument as a string. `@file` reads the value from a file, and `-` reads it from standard
/// input.
fn text_argument(what: &str, argument: &str) -> Result<String, CliFailure> {
    let text = weft_config::read_text_from(read_value_argument(argument)?.as_slice())
        .map_err(|error| CliFailure::usage(format!("cannot read {what}: {error}")))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_argument_reads_utf16_and_utf8_files_with_bom() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}acl = \"read\"";
        for bytes in [
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.as_bytes().to_vec(),
        ] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(
                text_argument("rules", &format!("@{}", file.path().display())).unwrap(),
                "acl = \"read\""
            );
        }
    }
}
