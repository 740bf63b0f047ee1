//! Selects the ACL token for each catalog write: either the registration's token or one of the agent's tokens.
//!
//! Authorization is performed by the servers. Secrets are neither logged nor stored here.
//!
//! See `acl.tokens` in the Consul docs, "Agent configuration reference".

use std::sync::Arc;

use weft_config::definition::RegistrationSource;

use super::registration::LocalService;

/// Returns the agent's current tokens. They may change while the agent runs.
pub type RegistrationTokenSource = Arc<dyn Fn() -> RegistrationTokens + Send + Sync>;

/// Secrets of the agent's tokens for catalog writes. An unset token is an empty string.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RegistrationTokens {
    /// Token used for the node, node checks and all removals (`acl.tokens.agent`).
    pub agent: Arc<str>,
    /// Token used for services from configuration files (`acl.tokens.config_file_service_registration`).
    pub config_files: Arc<str>,
    /// Token used for all other services, and as the fallback for unset tokens (`acl.tokens.default`).
    pub default: Arc<str>,
    /// True if ACLs are enabled, in which case the catalog may hide entries from this agent.
    pub are_required: bool,
}

/// The token used for a catalog write.
#[derive(Clone)]
pub(super) struct WriteToken {
    /// Token secret, or an empty string for the anonymous token.
    pub(super) secret: Arc<str>,
    /// Name of the setting that provided the token, for log messages.
    pub(super) setting: &'static str,
}

impl RegistrationTokens {
    /// Returns the token for the node record, node checks and removals. Removals use this token because a service's own
    /// token may already have been deleted, and write access to the node is sufficient.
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

    /// Returns the token for writing a check. `token` is the token in the check's definition. `service` is the check's
    /// service, or `None` for a node check.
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
    fn most_specific_configured_token_is_selected() {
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
