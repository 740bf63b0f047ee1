//! Concurrent RPCs to all other Raft members, and periodic comparison of their clocks.
//!
//! A member that does not respond before the timeout is omitted from the results.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use weft_proto::clock::{from_http_date, rfc3339};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_raft::{RaftId, RaftMember};

use crate::forward::ServerRpcClient;
use crate::server_core::ServerCore;
use crate::time::agreed_clock::clocks_agree;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between clock comparisons while this server's clock is correct. `DOUBT_INTERVAL` applies while it is wrong
/// or unverified.
const COMPARE_INTERVAL: Duration = Duration::from_secs(30);
const DOUBT_INTERVAL: Duration = Duration::from_secs(1);

/// Calls each of `members` concurrently and yields the replies as they arrive. Members that do not respond are omitted.
pub(crate) fn call_members<T>(
    server: &ServerCore,
    members: &[&RaftMember],
    call: impl AsyncFnOnce(ServerRpcClient) -> Result<tonic::Response<T>, tonic::Status> + Clone,
) -> impl Stream<Item = (RaftId, T)> {
    let calls = members.iter().map(|member| {
        let call = call.clone();
        let address = server.transport.address_of(&member.peer);
        let id = member.peer.id;
        async move {
            let answer = server.forwarder.call(&address, CALL_TIMEOUT, call).await;
            Some((id, answer.ok()?))
        }
    });
    calls.collect::<FuturesUnordered<_>>().filter_map(ready)
}

/// Sends a `hello` request to each of `members` using [`call_members`].
pub(crate) fn greet_members(
    server: &ServerCore,
    members: &[&RaftMember],
) -> impl Stream<Item = (RaftId, v1::HelloReply)> {
    let request = v1::HelloRequest {
        datacenter: server.config.datacenter.clone(),
        ..v1::HelloRequest::default()
    };
    call_members(server, members, async move |mut client: ServerRpcClient| {
        let mut reply = client.hello(request).await?;
        if reply.get_ref().wall_millis == 0 {
            // Older versions report their clock only in the `date` header.
            let date = reply
                .metadata()
                .get("date")
                .and_then(|date| from_http_date(date.to_str().ok()?));
            reply.get_mut().wall_millis = date
                .ok_or_else(|| tonic::Status::data_loss("no date"))?
                .get();
        }
        Ok(reply)
    })
}

impl ServerCore {
    /// Returns whether this server's clock agrees with the majority, or `None` if too few voters respond.
    pub(crate) async fn is_clock_right(&self) -> Option<bool> {
        // If the clock looks wrong, compare again: the other clocks may have jumped too, for example when all machines
        // resume from suspend.
        let age = if self.agreed_clock.is_wrong() {
            Duration::ZERO
        } else {
            Duration::MAX
        };
        self.compare_clocks(age)
            .await
            .then(|| !self.agreed_clock.is_wrong())
    }

    /// Reads the voters' clocks, unless the last reading is newer than `age`. Returns `true` if the clocks of a quorum
    /// are known.
    async fn compare_clocks(&self, age: Duration) -> bool {
        let status = self.raft.status();
        let clock = &self.agreed_clock;
        let voters = status.members.iter().filter(|member| member.voter).count();
        if clock.is_compared(voters, age) {
            return true;
        }
        let others: Vec<_> = status
            .other_members()
            .filter(|member| member.voter)
            .collect();
        let mut replies = pin!(greet_members(self, &others));
        let mut times = Vec::new();
        let mut agreeing = 0;
        // Stop once a majority agrees. Further replies cannot change the result, and waiting for a dead server would
        // take seconds.
        while agreeing < others.len().div_ceil(2)
            && let Some((_, hello)) = replies.next().await
        {
            let time = UnixMillis(hello.wall_millis);
            agreeing += usize::from(clocks_agree(time, clock.own_wall()));
            times.push(time);
        }
        clock.record(voters, times, self.time.known(self.clock.monotonic()));
        clock.is_compared(voters, Duration::MAX)
    }
}

/// Compares the clocks periodically and logs an error when this server's clock is wrong.
pub(crate) async fn watch_clock(server: Arc<ServerCore>) {
    let clock = &server.agreed_clock;
    let mut was_wrong = false;
    loop {
        let age = if clock.is_wrong() {
            Duration::ZERO
        } else {
            COMPARE_INTERVAL
        };
        server.compare_clocks(age).await;
        let is_wrong = clock.is_wrong();
        server.metrics.clock_wrong.set(is_wrong.into());
        match (std::mem::replace(&mut was_wrong, is_wrong), is_wrong) {
            (false, true) => {
                let own = rfc3339(clock.own_wall());
                let majority = rfc3339(server.clock.wall());
                tracing::error!(reason = "clock.skew", clock.own = %own, clock.majority = %majority, "this server's clock disagrees with the majority; correct the clock");
            }
            (true, false) => tracing::info!("this server's clock is no longer known to be wrong"),
            _ => {}
        }
        tokio::time::sleep(server.clock.until_tick(DOUBT_INTERVAL)).await;
    }
}
