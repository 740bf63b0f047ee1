//! The ACL token for each write to the catalog.
//!
//! Owns: which token writes an entry: that of its registration, or one of the agent's.
//! Never: decides what a token allows; the servers do. The secrets are neither logged nor stored here.
//! Source: Consul docs, "Agent configuration reference", `acl.tokens`.

use std::sync::Arc;

use weft_config::definition::RegistrationSource;

use super::registration::LocalService;

/// Returns the agent's current tokens. They may change while the agent runs.
pub type RegistrationTokenSource = Arc<dyn Fn() -> RegistrationTokens + Send + Sync>;

/// Secrets of the agent's own tokens for catalog writes; each is empty if it is not set.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RegistrationTokens {
    /// `acl.tokens.agent`: writes the node, its checks, and all removals.
    pub agent: Arc<str>,
    /// `acl.tokens.config_file_service_registration`: writes services from configuration files.
    pub config_files: Arc<str>,
    /// `acl.tokens.default`: writes all other services, and replaces tokens that are not set.
    pub default: Arc<str>,
    /// ACLs are enabled, so the catalog may hide entries from this agent.
    pub are_required: bool,
}

/// The token of one catalog write.
#[derive(Clone)]
pub(super) struct WriteToken {
    /// Empty: the anonymous token.
    pub(super) secret: Arc<str>,
    /// The setting that it comes from, for log messages.
    pub(super) setting: &'static str,
}

impl RegistrationTokens {
    /// The token for the node record, the checks of the node, and removals. A service's own token may have been
    /// deleted by the time the service is removed; write access to the node is enough to remove it.
    pub(super) fn for_node(&self) -> WriteToken {
        self.or_default(&self.agent, "acl.tokens.agent")
    }

    pub(super) fn for_service(&self, service: &LocalService) -> WriteToken {
        if !service.token.is_empty() {
            return registered(&service.token);
        }
        match service.source {
            RegistrationSource::File => self.or_default(
                &self.config_files,
                "acl.tokens.config_file_service_registration",
            ),
            RegistrationSource::Api => self.or_default(&self.default, "acl.tokens.default"),
        }
    }

    /// `token`: that of the check's definition. `service`: the one that the check belongs to; `None`: the node.
    pub(super) fn for_check(&self, token: &str, service: Option<&LocalService>) -> WriteToken {
        match service {
            _ if !token.is_empty() => registered(token),
            Some(service) => self.for_service(service),
            None => self.for_node(),
        }
    }

    fn or_default(&self, secret: &Arc<str>, setting: &'static str) -> WriteToken {
        if !secret.is_empty() {
            return WriteToken {
                secret: secret.clone(),
                setting,
            };
        }
        WriteToken {
            secret: self.default.clone(),
            setting: if self.default.is_empty() {
                "none (anonymous)"
            } else {
                "acl.tokens.default"
            },
        }
    }
}

fn registered(token: &str) -> WriteToken {
    WriteToken {
        secret: token.into(),
        setting: "token of the registration",
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::v1;

    use super::*;

    fn local(token: &str, source: RegistrationSource) -> LocalService {
        LocalService {
            service: v1::Service::default(),
            token: token.to_owned(),
            source,
            is_sidecar: false,
            container: None,
        }
    }

    #[test]
    fn the_most_specific_token_that_is_set_writes_an_entry() {
        let tokens = |agent: &str, files: &str, default: &str| RegistrationTokens {
            agent: agent.into(),
            config_files: files.into(),
            default: default.into(),
            are_required: true,
        };
        let own = local("own", RegistrationSource::File);
        let file = local("", RegistrationSource::File);
        let api = local("", RegistrationSource::Api);
        for (tokens, node, of_file, of_api) in [
            (tokens("a", "f", "d"), "a", "f", "d"),
            (tokens("", "", "d"), "d", "d", "d"),
            (tokens("a", "f", ""), "a", "f", ""),
            (tokens("", "", ""), "", "", ""),
        ] {
            let check = |found: WriteToken, expected: &str| assert_eq!(&*found.secret, expected);
            check(tokens.for_node(), node);
            check(tokens.for_service(&file), of_file);
            check(tokens.for_service(&api), of_api);
            check(tokens.for_service(&own), "own");
            check(tokens.for_check("", None), node);
            check(tokens.for_check("", Some(&own)), "own");
            check(tokens.for_check("check", Some(&own)), "check");
            check(tokens.for_check("check", None), "check");
        }
    }
}
