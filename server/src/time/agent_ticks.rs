//! Times the periodic work that a server does for each of its agents.
//!
//! Owns: that agents are served in groups. A timer for each would wake the server all the time, and one for all would delay
//! other requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use weft_proto::clock::{Clock, until_multiple};

const GROUP_SIZE: u32 = 128;
/// Shift from one group to the next. It spreads any number of them over a second.
const GROUP_SHIFT: Duration = Duration::from_millis(382);

pub(crate) struct AgentTicks {
    clock: Arc<dyn Clock>,
    joined: AtomicU32,
}

/// The ticks of one agent's group.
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
