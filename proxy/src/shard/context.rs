//! State shared by all components of a shard.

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

/// A shard's clock, random number generator and current configuration.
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

    /// Calls `find` immediately and after each configuration change, until it returns `Some`.
    pub(super) async fn wait_for<T>(&self, find: impl Fn() -> Option<T>) -> T {
        loop {
            let changed = self.config_changed.notified();
            if let Some(found) = find() {
                return found;
            }
            changed.await;
        }
    }

    /// Returns the local service behind `endpoint`, or `None` if the endpoint is on another node.
    pub(super) fn service_here(&self, endpoint: &Endpoint) -> Option<Arc<MeshService>> {
        let id = endpoint.local_proxy_id.as_deref()?;
        self.config.borrow().service(id).cloned()
    }
}
