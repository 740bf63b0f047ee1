//! A semaphore that limits the number of permits both in total and per client address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// Semaphore with a total limit and a limit per client address.
pub(crate) struct ClientSemaphore {
    all: usize,
    per_client: usize,
    taken: Mutex<PermitsInUse>,
}

#[derive(Default)]
struct PermitsInUse {
    all: usize,
    by_client: HashMap<IpAddr, usize>,
}

/// A permit, released when dropped.
pub(crate) struct ClientPermit {
    semaphore: Arc<ClientSemaphore>,
    client: IpAddr,
}

/// Reason why a permit could not be acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PermitRefusal {
    /// The total limit is reached.
    Total,
    /// The limit per client address is reached.
    PerClient,
}

impl ClientSemaphore {
    pub(crate) fn new(all: usize, per_client: usize) -> Arc<Self> {
        Arc::new(Self {
            all,
            per_client,
            taken: Mutex::default(),
        })
    }

    /// Acquires a permit without waiting.
    pub(crate) fn try_acquire(
        self: &Arc<Self>,
        client: IpAddr,
    ) -> Result<ClientPermit, PermitRefusal> {
        let client = client.to_canonical();
        let mut taken = self.taken.lock();
        let of_client = taken.by_client.get(&client).copied().unwrap_or_default();
        if of_client >= self.per_client {
            return Err(PermitRefusal::PerClient);
        }
        if taken.all >= self.all {
            return Err(PermitRefusal::Total);
        }
        taken.by_client.insert(client, of_client + 1);
        taken.all += 1;
        Ok(ClientPermit {
            semaphore: Arc::clone(self),
            client,
        })
    }
}

impl Drop for ClientPermit {
    fn drop(&mut self) {
        let mut taken = self.semaphore.taken.lock();
        taken.all -= 1;
        if let Some(count) = taken.by_client.get_mut(&self.client) {
            *count -= 1;
            if *count == 0 {
                taken.by_client.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_client_cannot_acquire_all_permits() {
        let permits = ClientSemaphore::new(3, 2);
        let ip = |last| IpAddr::from([10, 0, 0, last]);
        let mut held = vec![
            permits.try_acquire(ip(1)).ok(),
            permits.try_acquire(ip(1)).ok(),
        ];
        assert!(held.iter().all(Option::is_some));
        let refused = |client: IpAddr| permits.try_acquire(client).err();
        assert_eq!(refused(ip(1)), Some(PermitRefusal::PerClient));
        assert_eq!(
            refused("::ffff:10.0.0.1".parse().unwrap()),
            Some(PermitRefusal::PerClient)
        );
        held.push(permits.try_acquire(ip(2)).ok());
        assert_eq!(refused(ip(3)), Some(PermitRefusal::Total));
        assert!(
            !permits.taken.lock().by_client.contains_key(&ip(3)),
            "a refused client leaves no entry"
        );
        held.clear();
        assert!(permits.taken.lock().by_client.is_empty());
        assert!(permits.try_acquire(ip(1)).is_ok());
    }
}
