//! Tracks the addresses of stopped containers. Programs such as nginx resolve a name only once, so these addresses must
//! continue to route to their services.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_config::definition::AddressOwner;

use crate::container::RunningContainer;
use crate::placement::Placements;

/// Maximum number of former addresses that are remembered.
const FORMER_ADDRESSES_MAX: usize = 1_024;

/// Maps each address to the mesh service that most recently used it.
#[derive(Default)]
pub(crate) struct AddressOwners(pub(crate) BTreeMap<IpAddr, AddressOwner>);

impl AddressOwners {
    /// Records the addresses of the running containers and returns the addresses that are no longer in use. Each
    /// container is paired with its service if it is a mesh instance.
    pub(crate) fn update(
        &mut self,
        running: &[(&RunningContainer, Option<AddressOwner>)],
        placements: &Placements,
    ) -> BTreeMap<IpAddr, AddressOwner> {
        let states = || running.iter().map(|(state, _)| state);
        let known = std::mem::take(&mut self.0).into_iter();
        let former = known.filter(|(address, owner)| {
            let has_new_owner = owner
                .project
                .as_deref()
                .zip(placements.owner(&owner.service))
                .is_some_and(|(was, is)| was != is);
            // Drop addresses in subnets without running containers, because such a subnet may be reassigned to another
            // project.
            !has_new_owner
                && states().any(|state| state.is_neighbour(*address))
                && !states().any(|state| state.addresses.contains(address))
        });
        let former: BTreeMap<_, _> = former.take(FORMER_ADDRESSES_MAX).collect();
        self.0.clone_from(&former);
        for (state, owner) in running {
            self.0.extend(
                state
                    .addresses
                    .iter()
                    .filter_map(|address| Some((*address, owner.clone()?))),
            );
        }
        former
    }
}
