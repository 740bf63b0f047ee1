//! Proposes the expiry of keys with a TTL, and of old versions in the history of keys.
//!
//! The task for sessions calls this module, because both must wait until the leader has accounted for an outage.

use std::time::Duration;

use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::server_core::ServerCore;

/// Maximum time that one tick spends on keys, so that a burst of expiries does not delay the expiry of sessions.
const EXPIRY_TIME_MAX: Duration = Duration::from_millis(500);

pub(super) async fn expire_due(server: &ServerCore) {
    let began = server.clock.monotonic();
    loop {
        let monotonic = server.clock.monotonic();
        let now = server.time.now(monotonic, server.clock.wall());
        if monotonic.saturating_sub(began) > EXPIRY_TIME_MAX
            || !server.state().needs_key_expiry(now)
        {
            return;
        }
        let outcome =
            super::propose(server, "key_expiry", Command::KvExpire(v1::KvExpire {})).await;
        let Some(v1::outcome::Result::ExpiredKeys(count)) =
            outcome.and_then(|outcome| outcome.result)
        else {
            return;
        };
        if count > 0 {
            server.metrics.expired_keys.inc_by(count);
            tracing::debug!(kv.expired = count, "keys with a TTL expired");
        }
    }
}
