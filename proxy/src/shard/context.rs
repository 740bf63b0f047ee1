//! What all parts of a shard share.

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::sync::Notify;
use weft_proto::clock::Clock;

use crate::balance::Endpoint;
use crate::config::{MeshService, RunningConfig};
use crate::tunnel::ShardClock;

/// The time, the random numbers and the current configuration of a shard.
pub(super) struct ShardContext {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) tick: ShardClock,
    pub(super) rng: RefCell<SmallRng>,
    config: RefCell<Arc<RunningConfig>>,
    config_changed: Notify,
}

impl ShardContext {
    pub(super) fn new(clock: Arc<dyn Clock>, seed: u64) -> Self {
        Self {
            clock,
            tick: Rc::new(Cell::new(0)),
            rng: RefCell::new(SmallRng::seed_from_u64(seed)),
            config: RefCell::default(),
            config_changed: Notify::new(),
        }
    }

    pub(super) fn config(&self) -> Ref<'_, Arc<RunningConfig>> {
        self.config.borrow()
    }

    pub(super) fn set_config(&self, config: Arc<RunningConfig>) {
        *self.config.borrow_mut() = config;
        self.config_changed.notify_waiters();
    }

    /// Calls `find` now and after each change of the configuration, until it returns something.
    pub(super) async fn wait_for<T>(&self, find: impl Fn() -> Option<T>) -> T {
        loop {
            let changed = self.config_changed.notified();
            if let Some(found) = find() {
                return found;
            }
            changed.await;
        }
    }

    /// The service of this node at an endpoint; `None`: it is on another node.
    pub(super) fn service_here(&self, endpoint: &Endpoint) -> Option<Arc<MeshService>> {
        let id = endpoint.local_proxy_id.as_deref()?;
        self.config.borrow().service(id).cloned()
    }
}
