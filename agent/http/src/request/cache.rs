//! Cache of rendered JSON bodies, shared by identical blocking queries.
//!
//! [`BodyCache`] is bounded by size and uses second-chance eviction. The restore epoch and the token's permissions are
//! part of the lookup, so the cache never returns a body from before a restore or a body filtered for different
//! permissions.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::reply::SharedBody;
use crate::auth::permission_check::RowFiltering;

/// Estimated memory overhead of an entry, excluding its body and key.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Version of the state from which a body was rendered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BodyVersion {
    pub(crate) index: u64,
    /// Changes on every snapshot restore. Indexes from different epochs are not comparable.
    pub(crate) restore_epoch: u64,
    /// Index of the network coordinates used to sort the rows, or 0 if the rows are not sorted by distance.
    pub(crate) coordinates: u64,
}

#[derive(Debug)]
struct CachedBody {
    version: BodyVersion,
    body: Arc<SharedBody>,
    used: AtomicBool,
}

#[derive(Debug, Default)]
struct CachedBodies {
    entries: HashMap<Arc<str>, CachedBody>,
    queue: VecDeque<Arc<str>>,
    bytes: usize,
}

/// Size-bounded cache of the latest response body for each query.
#[derive(Debug)]
pub(crate) struct BodyCache {
    bodies: Mutex<CachedBodies>,
    max_bytes: usize,
}

impl BodyCache {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            bodies: Mutex::default(),
            max_bytes,
        }
    }

    /// Returns the body for `query` at `version`, calling `render` on a cache miss. Concurrent callers may each render
    /// the body, with identical results.
    pub(crate) fn get(
        &self,
        query: &str,
        version: BodyVersion,
        render: impl FnOnce() -> (Vec<u8>, RowFiltering),
    ) -> Arc<SharedBody> {
        if let Some(body) = self.find(query, version) {
            return body;
        }
        let (plain, filtering) = render();
        let body = SharedBody::new(plain, filtering);
        self.keep(query, version, &body);
        body
    }

    fn find(&self, query: &str, version: BodyVersion) -> Option<Arc<SharedBody>> {
        let cached = self.bodies.lock();
        let entry = cached
            .entries
            .get(query)
            .filter(|entry| entry.version == version)?;
        entry.used.store(true, Ordering::Relaxed);
        Some(Arc::clone(&entry.body))
    }

    fn keep(&self, query: &str, version: BodyVersion, body: &Arc<SharedBody>) {
        let cost = cost(query, body);
        // Do not cache a huge body, because it would evict most other entries.
        if cost > self.max_bytes / 4 {
            return;
        }
        let mut cached = self.bodies.lock();
        let key: Arc<str> = Arc::from(query);
        let entry = CachedBody {
            version,
            body: Arc::clone(body),
            used: AtomicBool::new(false),
        };
        match cached.entries.insert(Arc::clone(&key), entry) {
            Some(old) => cached.bytes -= self::cost(query, &old.body),
            None => cached.queue.push_back(key),
        }
        cached.bytes += cost;
        cached.evict(self.max_bytes);
    }

    #[cfg(test)]
    fn bytes(&self) -> usize {
        self.bodies.lock().bytes
    }
}

impl CachedBodies {
    fn evict(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes {
            let Some(key) = self.queue.pop_front() else {
                return;
            };
            let Some(entry) = self.entries.get(&key) else {
                continue;
            };
            if entry.used.swap(false, Ordering::Relaxed) {
                self.queue.push_back(key);
                continue;
            }
            self.bytes -= cost(&key, &entry.body);
            self.entries.remove(&key);
        }
    }
}

/// Estimates the memory usage of an entry. The body is counted twice, because a compressed copy of up to about the same
/// size may be added later.
fn cost(query: &str, body: &SharedBody) -> usize {
    query.len() * 2 + body.plain().len() * 2 + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unfiltered(plain: Vec<u8>) -> (Vec<u8>, RowFiltering) {
        (plain, RowFiltering::default())
    }

    fn at(index: u64) -> BodyVersion {
        BodyVersion {
            index,
            restore_epoch: 1,
            coordinates: 0,
        }
    }

    #[test]
    fn body_is_rendered_once_per_version() {
        let cache = BodyCache::new(1 << 20);
        let mut made = 0;
        for (version, expected) in [
            (at(1), 1),
            (at(1), 1),
            (at(2), 2),
            (
                BodyVersion {
                    index: 2,
                    restore_epoch: 2,
                    coordinates: 0,
                },
                3,
            ),
        ] {
            cache.get("q", version, || {
                made += 1;
                unfiltered(vec![b'x'; 10])
            });
            assert_eq!(made, expected);
        }
        cache.get("other", at(2), || {
            made += 1;
            unfiltered(Vec::new())
        });
        assert_eq!(made, 4);
    }

    #[test]
    fn cache_respects_size_limit_and_retains_hot_entry() {
        let cache = BodyCache::new(20_000);
        for round in 0..200 {
            cache.get(&format!("q{round}"), at(1), || unfiltered(vec![0; 500]));
            let mut missed = false;
            cache.get("hot", at(1), || {
                missed = true;
                unfiltered(vec![0; 500])
            });
            assert_eq!(missed, round == 0, "round {round}");
            assert!(cache.bytes() <= 20_000);
        }
        cache.get("huge", at(1), || unfiltered(vec![0; 20_000]));
        assert!(cache.find("huge", at(1)).is_none());
    }
}
