//! Builds the ACL settings for the agent's local authorization and for the server role.

use weft_acl::AccessSettings;
use weft_catalog::acl::AclDefaults;
use weft_config::RuntimeConfig;
use weft_config::runtime::AclDefaultPolicy;
use weft_identity::{SealingKey, SecretFile};
use weft_server::ServerAclConfig;

/// File in the data directory that stores the tokens set through the API.
const TOKENS_FILE: &str = "acl-tokens.json";

pub(crate) fn access_settings(config: &RuntimeConfig, sealing: &SealingKey) -> AccessSettings {
    let acl = &config.acl;
    let data_dir = config.data_dir.as_ref();
    AccessSettings {
        enabled: acl.enabled,
        defaults: acl_defaults(config),
        down_policy: acl.down_policy,
        ttl: acl.token_ttl.min(acl.policy_ttl).min(acl.role_ttl),
        tokens: acl.tokens.clone(),
        tokens_file: data_dir
            .filter(|_| acl.token_persistence)
            .map(|dir| SecretFile::new(dir.join(TOKENS_FILE), sealing)),
        datacenter: config.datacenter.clone(),
        node_name: config.node.name.clone(),
    }
}

pub(crate) fn server_acl(config: &RuntimeConfig) -> ServerAclConfig {
    ServerAclConfig {
        enabled: config.acl.enabled,
        defaults: acl_defaults(config),
        initial_management: config.acl.tokens.initial_management.clone(),
        initial_tokens: config.acl.initial_tokens.clone(),
        readable_secrets: config.acl.readable_secrets,
    }
}

fn acl_defaults(config: &RuntimeConfig) -> AclDefaults {
    AclDefaults {
        allow: matches!(config.acl.default_policy, AclDefaultPolicy::Allow),
        key_list_policy: config.acl.key_list_policy,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use weft_config::{ConfigSources, MachineFacts};

    use super::*;

    #[test]
    fn permission_cache_uses_shortest_configured_ttl() {
        let text =
            r#"acl { enabled = true default_policy = "deny" policy_ttl = "10s" role_ttl = "20s" }"#;
        let request = ConfigSources {
            dev: true,
            hcl: vec![text.to_owned()],
            ..ConfigSources::default()
        };
        let machine = MachineFacts {
            resolve: Default::default(),
            host_name: "n1".into(),
            ..MachineFacts::default()
        };
        let config = weft_config::load(&request, &machine);
        let config = config.unwrap_or_else(|problems| panic!("{problems}"));
        let settings = access_settings(&config, &SealingKey::none());
        assert_eq!(settings.ttl, Duration::from_secs(10));
        assert!(settings.enabled && !settings.defaults.allow);
        assert!(settings.tokens_file.is_none(), "-dev has no data directory");
    }
}
