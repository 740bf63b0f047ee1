//! Schedules the periodic work that a server does for each connected agent.
//!
//! Agents are scheduled in groups. A timer per agent would wake the server constantly, and a single timer for all
//! agents would delay other requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use weft_proto::clock::{Clock, until_multiple};

const GROUP_SIZE: u32 = 128;
/// Offset between the ticks of consecutive groups, chosen to spread any number of groups evenly over a second.
const GROUP_SHIFT: Duration = Duration::from_millis(382);

pub(crate) struct AgentTicks {
    clock: Arc<dyn Clock>,
    joined: AtomicU32,
}

/// The tick schedule of one group of agents.
pub(crate) struct GroupTicks {
    clock: Arc<dyn Clock>,
    shift: Duration,
}

impl AgentTicks {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            joined: AtomicU32::new(0),
        }
    }

    pub(crate) fn join(&self) -> GroupTicks {
        let group = self.joined.fetch_add(1, Ordering::Relaxed) / GROUP_SIZE;
        GroupTicks {
            clock: self.clock.clone(),
            shift: GROUP_SHIFT * group,
        }
    }
}

impl GroupTicks {
    pub(crate) fn until_next(&self, period: Duration) -> Duration {
        until_multiple(self.clock.monotonic() + self.shift, period)
    }
}
