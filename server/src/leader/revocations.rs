//! Leader task that invalidates the credentials of revoked machines, even if the revocation request was interrupted.

use std::time::Duration;

use weft_catalog::{CatalogState, ReadTrace, TableTopic, TopicSet, WatchTopic};
use weft_proto::v1::{self, acl_command::Op, stamped::Command};

use crate::ca::CertificateAuthority;
use crate::server_core::ServerCore;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of tokens that one command deletes.
const TOKENS_PER_COMMAND_MAX: usize = 256;

pub(super) async fn run(server: &ServerCore, ca: &CertificateAuthority) {
    let trace = ReadTrace::on();
    let _ = server.state().read(&trace).revoked_nodes();
    let _ = server.state().read(&trace).mesh_ca();
    let topics = trace.into_topics();
    let mut checked_epoch = None;
    let mut logged = None;
    loop {
        let changed = server.published.hub().watch(&topics);
        let epoch = server.state().restore_epoch();
        if checked_epoch != Some(epoch) && delete_revived_tokens(server).await {
            checked_epoch = Some(epoch);
        }
        let problem = ca.apply_revocations().await.err();
        if let Some(why) = problem.as_ref().filter(|_| problem != logged) {
            tracing::error!(reason = why.reason, error = %why.text, "cannot cut off the leaf certificates of a revoked machine; retrying");
        }
        if problem.is_some() || checked_epoch != Some(epoch) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        } else {
            changed.await;
        }
        logged = problem;
    }
}

/// Resolves when a snapshot has been restored or the revocations have changed since `state`. Either can put the catalog
/// out of sync with the gossip pool without a gossip event.
pub(super) fn until_restored_or_readmitted<'a>(
    server: &'a ServerCore,
    state: &CatalogState,
) -> impl Future<Output = ()> + use<'a> {
    let version = |state: &CatalogState| (state.restore_epoch(), state.revocations_digest());
    let known = version(state);
    async move {
        let mut topics = TopicSet::default();
        topics.add(WatchTopic::Table(TableTopic::Operator));
        loop {
            let changed = server.published.hub().watch(&topics);
            if version(&server.state()) != known {
                return;
            }
            changed.await;
        }
    }
}

/// Deletes tokens of revoked machines that were reintroduced by a restore before cluster version 7. Returns `true` if
/// all were deleted.
async fn delete_revived_tokens(server: &ServerCore) -> bool {
    let revived: Vec<_> = {
        let state = server.state();
        let trace = ReadTrace::off();
        let tokens = state.read(&trace).acl_tokens().rows.into_iter();
        tokens
            .filter(|token| state.is_revoked_token(token, &server.config.datacenter))
            .map(|token| token.accessor_id.clone())
            .collect()
    };
    for accessor_ids in revived.chunks(TOKENS_PER_COMMAND_MAX) {
        let command = Command::Acl(v1::AclCommand {
            op: Some(Op::TokensDelete(v1::AclTokensDelete {
                accessor_ids: accessor_ids.to_vec(),
                expired: false,
            })),
            ..v1::AclCommand::default()
        });
        if super::propose(server, "revocations", command)
            .await
            .is_none()
        {
            return false;
        }
        tracing::warn!(
            tokens = accessor_ids.len(),
            "deleted tokens of revoked machines that a restore had brought back"
        );
    }
    true
}
