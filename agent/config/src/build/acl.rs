//! Builds the `acl` section: ACL enforcement, the agent's tokens, and the initial tokens of a new cluster.

use weft_catalog::acl::identity::TEMPLATES;
use weft_catalog::acl::{MANAGEMENT_POLICY, READ_ONLY_POLICY};
use weft_identity::Secret;
use weft_proto::v1;

use super::values::ConfigBuilder;
use crate::problem::ProblemCode;
use crate::raw::{RawAcl, RawAclTokens, RawInitialToken, RawNodeIdentity};
use crate::runtime::AutoEncryptRole;
use crate::runtime::{AclConfig, AclDefaultPolicy, AclDownPolicy, AclTokensConfig, RuntimeConfig};

/// Maximum length of a token's secret, in characters.
const TOKEN_LENGTH_MAX: usize = 256;

impl ConfigBuilder<'_> {
    /// Builds the ACL configuration. `datacenter` is the agent's datacenter.
    pub(super) fn acl(&mut self, raw: RawAcl, datacenter: &str) -> AclConfig {
        let default_policies = [
            ("allow", AclDefaultPolicy::Allow),
            ("deny", AclDefaultPolicy::Deny),
        ];
        let down_policies = [
            ("allow", AclDownPolicy::Allow),
            ("deny", AclDownPolicy::Deny),
            ("extend-cache", AclDownPolicy::ExtendCache),
            ("async-cache", AclDownPolicy::AsyncCache),
        ];
        AclConfig {
            enabled: self.acl_enabled(raw.enabled),
            default_policy: self.choice(
                "acl.default_policy",
                raw.default_policy.as_deref(),
                &default_policies,
                AclDefaultPolicy::Allow,
            ),
            down_policy: self.choice(
                "acl.down_policy",
                raw.down_policy.as_deref(),
                &down_policies,
                AclDownPolicy::ExtendCache,
            ),
            token_ttl: self.duration("acl.token_ttl", raw.token_ttl.as_deref(), "30s"),
            policy_ttl: self.duration("acl.policy_ttl", raw.policy_ttl.as_deref(), "30s"),
            role_ttl: self.duration("acl.role_ttl", raw.role_ttl.as_deref(), "30s"),
            key_list_policy: raw.enable_key_list_policy.unwrap_or(false),
            token_persistence: raw.enable_token_persistence.unwrap_or(false),
            token_replication: raw.enable_token_replication.unwrap_or(false),
            local_registration: raw.local_registration.unwrap_or(false),
            readable_secrets: raw.readable_secrets,
            tokens: self.acl_tokens(raw.tokens.unwrap_or_default()),
            initial_tokens: self
                .definitions(&[("acl.initial_tokens", raw.initial_tokens)], |token| {
                    initial_token(token, datacenter)
                }),
        }
    }

    fn acl_enabled(&mut self, given: Option<bool>) -> bool {
        if given == Some(true) || !self.merged.has_old_key("acl_datacenter") {
            return given.unwrap_or(false);
        }
        // As in Consul, `acl_datacenter` enables ACLs even with `acl.enabled = false`, so that a cluster that enforced
        // ACLs under Consul remains protected.
        self.problem(
            ProblemCode::Advice,
            "primary_datacenter",
            "acl_datacenter enables ACLs, as in Consul",
            Some("write acl { enabled = true } instead"),
        );
        true
    }

    fn acl_tokens(&mut self, raw: RawAclTokens) -> AclTokensConfig {
        let mut token = |name: &str, given| self.acl_token(&format!("acl.tokens.{name}"), given);
        AclTokensConfig {
            initial_management: token("initial_management", raw.initial_management),
            default: token("default", raw.default),
            agent: token("agent", raw.agent),
            agent_recovery: token("agent_recovery", raw.agent_recovery),
            config_file_service_registration: token(
                "config_file_service_registration",
                raw.config_file_service_registration,
            ),
            replication: token("replication", raw.replication),
            dns: token("dns", raw.dns),
        }
    }

    /// Validates a token secret. As in Consul, any string without whitespace is accepted.
    fn acl_token(&mut self, key: &str, given: Option<String>) -> Option<Secret<String>> {
        let secret = given.filter(|secret| !secret.is_empty())?;
        let is_allowed = |c: char| !c.is_whitespace() && !c.is_control();
        if secret.chars().count() > TOKEN_LENGTH_MAX || !secret.chars().all(is_allowed) {
            let message = format!(
                "{key} is not a token: it must have at most {TOKEN_LENGTH_MAX} characters and no spaces"
            );
            self.problem(ProblemCode::BadValue, key, message, None);
        }
        Some(Secret::new(secret))
    }

    /// Warns about security settings that are ineffective or weaker than they appear.
    pub(super) fn check_protection(&mut self, config: &RuntimeConfig) {
        let acl = &config.acl;
        if !acl.enabled && acl.default_policy == AclDefaultPolicy::Deny {
            let message = "acl.default_policy has no effect: ACLs are disabled";
            let hint = Some("add enabled = true to acl");
            self.problem(ProblemCode::Advice, "acl.default_policy", message, hint);
        }
        if !acl.enabled && config.audit.is_some() {
            let message = "audit: entries name no token, because ACLs are disabled";
            self.problem(ProblemCode::Advice, "audit", message, None);
        }
        if acl.enabled && config.server && !config.dev && !config.tls.internal_rpc.verify_incoming {
            let message = "ACLs do not protect the server port: without tls.internal_rpc.verify_incoming, any client that reaches the port can act as a server";
            let hint = Some("`weft init` creates certificates and enables this setting");
            self.problem(ProblemCode::Advice, "acl.enabled", message, hint);
        }
        if config.tls.auto_encrypt == AutoEncryptRole::Server
            && !(acl.enabled && acl.default_policy == AclDefaultPolicy::Deny)
        {
            let message = "auto_encrypt.allow_tls admits every machine that reaches the server port, because ACLs do not deny by default";
            self.problem(ProblemCode::Advice, "auto_encrypt.allow_tls", message, None);
        }
        let key_file = config.sealing_key_file.as_ref();
        let is_in_data_dir = key_file
            .zip(config.data_dir.as_ref())
            .is_some_and(|(key_file, data_dir)| key_file.starts_with(data_dir));
        if is_in_data_dir {
            let message = "sealing_key_file is in data_dir: copies of that directory contain the key for its secrets";
            let hint = Some("move the key file out of data_dir");
            self.problem(ProblemCode::Advice, "sealing_key_file", message, hint);
        }
    }
}

/// Converts an entry of `acl.initial_tokens` to the token that the leader stores. Only built-in policies can be
/// referenced, because a new cluster has no other policies.
fn initial_token(raw: &RawInitialToken, datacenter: &str) -> Result<v1::AclToken, String> {
    let accessor_id = raw.accessor_id.clone().unwrap_or_default();
    if accessor_id.len() != 36 || uuid::Uuid::try_parse(&accessor_id).is_err() {
        return Err("accessor_id is not a UUID".to_owned());
    }
    let hash = raw
        .secret_sha256
        .as_ref()
        .and_then(|text| hex::decode(text).ok());
    let hash = hash.filter(|hash| hash.len() == 32).ok_or(
        "secret_sha256 is not a hash: write the SHA-256 of the secret as 64 hexadecimal digits",
    )?;
    let policies = raw.policies.iter().flatten();
    let templates = raw.templated_policies.iter().flatten();
    let nodes = raw.node_identities.iter().flatten();
    Ok(v1::AclToken {
        accessor_id,
        secret_hash: hash.into(),
        description: raw.description.clone().unwrap_or_default(),
        policy_ids: policies
            .map(|name| builtin_policy(name))
            .collect::<Result<_, _>>()?,
        node_identities: nodes
            .map(|node| node_identity(node, datacenter))
            .collect::<Result<_, _>>()?,
        templated_policies: templates
            .map(|name| templated_policy(name))
            .collect::<Result<_, _>>()?,
        ..v1::AclToken::default()
    })
}

fn builtin_policy(name: &str) -> Result<String, String> {
    match name {
        "global-management" => Ok(MANAGEMENT_POLICY.to_owned()),
        "builtin/global-read-only" => Ok(READ_ONLY_POLICY.to_owned()),
        _ => Err(format!(
            "policy {name:?} is not built in; use global-management or builtin/global-read-only"
        )),
    }
}

fn node_identity(raw: &RawNodeIdentity, datacenter: &str) -> Result<v1::AclNodeIdentity, String> {
    let name = raw.node_name.clone().filter(|name| !name.is_empty());
    Ok(v1::AclNodeIdentity {
        node_name: name.ok_or("an entry of node_identities has no node_name")?,
        datacenter: raw.datacenter.clone().unwrap_or_else(|| datacenter.into()),
    })
}

/// Parses `TEMPLATE`, or `TEMPLATE:NAME` for a template that needs a name.
fn templated_policy(text: &str) -> Result<v1::AclTemplatedPolicy, String> {
    let (name, variable) = text.split_once(':').unwrap_or((text, ""));
    let is_usable = TEMPLATES
        .iter()
        .any(|template| template.name == name && template.needs_name != variable.is_empty());
    if !is_usable {
        return Err(format!(
            "templated policy {text:?} does not exist or needs a name, as in builtin/service:web; builtin/dns needs none"
        ));
    }
    Ok(v1::AclTemplatedPolicy {
        template_name: name.to_owned(),
        variable_name: variable.to_owned(),
        ..v1::AclTemplatedPolicy::default()
    })
}
