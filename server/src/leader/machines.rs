//! Leader task that removes old join tokens, and the ACL tokens and records of departed machines.
//!
//! The replicated state determines what is due for removal, and checks again when it applies the command.

use std::time::Duration;

use weft_catalog::CatalogState;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, machine_command::Op, stamped::Command};

use crate::server_core::ServerCore;

const CLEANUP_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum number of commands in one round.
const COMMANDS_MAX: usize = 32;

pub(super) async fn run(server: &ServerCore) {
    loop {
        tokio::time::sleep(CLEANUP_INTERVAL).await;
        let before = server.state().counts().acl_tokens;
        let mut proposed = 0;
        while proposed < COMMANDS_MAX
            && let now = server
                .time
                .now(server.clock.monotonic(), server.clock.wall())
            && let Some(command) = cleanup_command(&server.state(), now)
            && super::propose(server, "machines", command).await.is_some()
        {
            proposed += 1;
        }
        let tokens = before.saturating_sub(server.state().counts().acl_tokens);
        if proposed > 0 && tokens > 0 {
            tracing::info!(tokens, "removed the ACL tokens of departed machines");
        }
    }
}

/// Returns the next cleanup command, or `None` if nothing is due at cluster time `now`.
pub(crate) fn cleanup_command(state: &CatalogState, now: UnixMillis) -> Option<Command> {
    let op = Some(Op::Cleanup(state.machine_cleanup(now)?));
    Some(Command::Machine(v1::MachineCommand { op }))
}
