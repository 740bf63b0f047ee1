//! Leader task that creates the initial ACL tokens and deletes expired tokens.
//!
//! Deleted tokens are not recreated. The exception is the management token in this server's configuration, which
//! restores access to a cluster that has lost its tokens.
//!
//! See the Consul docs, "ACL tokens reference", `initial_management`.

use std::time::Duration;

use weft_catalog::CatalogState;
use weft_catalog::acl::{MANAGEMENT_POLICY, secret_hash};
use weft_proto::v1;
use weft_proto::v1::acl_command::Op;
use weft_proto::v1::stamped::Command;

use crate::config::ServerAclConfig;
use crate::server_core::ServerCore;

/// Delay before retrying the creation of the initial tokens, and between batches of expired tokens.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks for expired tokens and for a restore that has replaced the tokens.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of expired tokens that one command deletes.
const EXPIRED_PER_COMMAND_MAX: usize = 256;

pub(super) async fn run(server: &ServerCore) {
    tokio::join!(create_first_tokens(server), delete_expired(server));
}

/// Maximum time to wait for the initial tokens once a leader is known. A leader that runs an older version or has ACLs
/// disabled never creates them.
const FIRST_TOKENS_WAIT: Duration = Duration::from_secs(5);

/// Returns `true` if the configured tokens exist, ACLs are disabled, or the wait for the tokens has timed out.
pub(crate) fn has_first_tokens(server: &ServerCore) -> bool {
    let state = server.state();
    if !server.config.acl.enabled
        || (state.acl_initialized() && missing_tokens(server, &state).is_empty())
    {
        return true;
    }
    let now = server.clock.monotonic();
    let waits_since = *server.first_leader_seen.get_or_init(|| now);
    now >= waits_since + FIRST_TOKENS_WAIT
}

/// Waits until [`has_first_tokens`] returns `true`.
pub(crate) async fn wait_for_first_tokens(server: &ServerCore) {
    while !has_first_tokens(server) {
        tokio::time::sleep(RETRY_INTERVAL / 10).await;
    }
}

/// Initializes the ACL tables once after becoming leader, and again after each restore.
async fn create_first_tokens(server: &ServerCore) {
    if !server.config.acl.enabled {
        return;
    }
    let mut initialized_epoch = None;
    loop {
        maintain_secrets_key(server).await;
        let state = server.state();
        let epoch = Some(state.restore_epoch());
        if initialized_epoch != epoch && initialize(server, &state).await {
            initialized_epoch = epoch;
        }
        drop(state);
        let pause = if initialized_epoch == epoch {
            CHECK_INTERVAL
        } else {
            RETRY_INTERVAL
        };
        tokio::time::sleep(server.clock.until_tick(pause)).await;
    }
}

async fn maintain_secrets_key(server: &ServerCore) {
    if let Some(command) = server.secrets_key_change()
        && super::propose(server, "acl_tokens", command)
            .await
            .is_some()
    {
        let readable = !server.state().acl_secrets_key().is_empty();
        tracing::info!(readable, "updated the key for the secrets of tokens");
    }
}

/// Creates the initial tokens if they are missing. Returns `false` if the caller should retry.
async fn initialize(server: &ServerCore, state: &CatalogState) -> bool {
    let mut tokens = missing_tokens(server, state);
    if state.acl_initialized() && tokens.is_empty() {
        return true;
    }
    // The key that encrypts token secrets must exist first, and the cluster version may have been raised since it was
    // last checked.
    maintain_secrets_key(server).await;
    if let Some(secret) = &server.config.acl.initial_management {
        let hash = secret_hash(secret.reveal());
        for token in tokens.iter_mut().filter(|token| *token.secret_hash == hash) {
            server.add_sealed_secret(token, secret.reveal());
        }
    }
    let count = tokens.len();
    let command = Command::Acl(v1::AclCommand {
        op: Some(Op::Initialize(v1::AclInitialize { tokens })),
        ..v1::AclCommand::default()
    });
    // Some servers may still run a version without ACL support.
    if state.cluster_version() < weft_catalog::required_cluster_version(&command) {
        return false;
    }
    let Some(outcome) = super::propose(server, "acl_tokens", command).await else {
        return false;
    };
    match outcome.result {
        Some(v1::outcome::Result::Refusal(refusal)) => {
            tracing::error!(reason = %refusal.reason, error = %refusal.message, "the tokens of this server's configuration cannot be created");
        }
        _ => tracing::info!(tokens = count, "initialized the ACL system"),
    }
    true
}

/// Returns the configured tokens that do not exist yet.
fn missing_tokens(server: &ServerCore, state: &CatalogState) -> Vec<v1::AclToken> {
    let acl = &server.config.acl;
    let mut tokens: Vec<_> = management_token(acl).into_iter().collect();
    if !state.acl_initialized() {
        tokens.extend(acl.initial_tokens.iter().cloned());
    }
    let datacenter = &server.config.datacenter;
    tokens.retain(|token| {
        state
            .resolve_token(&token.secret_hash, datacenter)
            .is_none()
    });
    let now = server.clock.wall().get();
    for token in &mut tokens {
        token.created_millis = now;
        // In a secondary datacenter these tokens must be local, because replication from the primary would overwrite
        // global tokens.
        token.local |= server.config.primary_datacenter.is_some();
        if token.accessor_id.is_empty() {
            token.accessor_id = weft_proto::ids::new_uuid();
        }
    }
    tokens
}

fn management_token(acl: &ServerAclConfig) -> Option<v1::AclToken> {
    let secret = acl.initial_management.as_ref()?;
    Some(v1::AclToken {
        secret_hash: secret_hash(secret.reveal()).to_vec().into(),
        description: "Initial Management Token".to_owned(),
        policy_ids: vec![MANAGEMENT_POLICY.to_owned()],
        ..v1::AclToken::default()
    })
}

async fn delete_expired(server: &ServerCore) {
    loop {
        let cluster_now = server
            .time
            .now(server.clock.monotonic(), server.clock.wall());
        let state = server.state();
        let accessor_ids = state.expired_tokens(cluster_now, EXPIRED_PER_COMMAND_MAX);
        drop(state);
        let count = accessor_ids.len();
        if count > 0 {
            let delete = Op::TokensDelete(v1::AclTokensDelete {
                accessor_ids,
                expired: true,
            });
            let command = Command::Acl(v1::AclCommand {
                op: Some(delete),
                ..v1::AclCommand::default()
            });
            let deleted = super::propose(server, "acl_tokens", command).await;
            tracing::debug!(count, deleted = deleted.is_some(), "expired tokens");
        }
        // A full batch means that more expired tokens may remain.
        let pause = if count == EXPIRED_PER_COMMAND_MAX {
            RETRY_INTERVAL
        } else {
            CHECK_INTERVAL
        };
        tokio::time::sleep(server.clock.until_tick(pause)).await;
    }
}
