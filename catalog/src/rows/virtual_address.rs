//! Allocates virtual IPs for services.
//!
//! A service has a virtual IP while it is reachable through proxies or a terminating gateway. Clients may cache the
//! address, so a service that becomes reachable again receives its previous address, and released addresses are reused
//! as late as possible.

use super::StateChange;
use crate::CatalogState;
use crate::keys::FoldedName;
use crate::mesh::address::NUMBER_MAX;

/// Minimum cluster version in which a re-registered service receives its previous virtual IP.
const STABLE_ADDRESS_MIN_VERSION: u32 = 6;
/// Maximum number of released virtual IPs that are remembered for services without instances.
const RELEASED_ADDRESSES_MAX: usize = 1_024;
/// Multiplier for packing two values into a [`CatalogState::former_virtual_numbers`] entry, which is stored as
/// `release_order * RELEASE_STEP + address_offset`.
const RELEASE_STEP: u64 = NUMBER_MAX + 1;

impl StateChange<'_> {
    pub(super) fn update_virtual_address(&mut self, service: &FoldedName) {
        let state = &mut *self.state;
        if state.is_import {
            return;
        }
        let is_reachable = state.instances_by_mesh_service.contains_key(service)
            || state.is_behind_gateway(service);
        match state.virtual_numbers.get(service).copied() {
            None if is_reachable => assign(state, service),
            Some(number) if !is_reachable => release(state, service, number),
            _ => {}
        }
    }
}

fn assign(state: &mut CatalogState, service: &FoldedName) {
    let former = state
        .former_virtual_numbers
        .remove(service)
        .map(|row| row % RELEASE_STEP);
    if let Some(number) = former.filter(|number| !state.virtual_services.contains_key(number)) {
        return state.put_virtual_number(service.clone(), number);
    }
    let last = state.virtual_numbers.get("").copied().unwrap_or_default();
    let next = |number: u64| number % NUMBER_MAX + 1;
    let mut number = next(last);
    while state.virtual_services.contains_key(&number) {
        number = next(number);
    }
    state.put_virtual_number(FoldedName::from(""), number);
    state.put_virtual_number(service.clone(), number);
}

fn release(state: &mut CatalogState, service: &FoldedName, number: u64) {
    state.virtual_numbers.remove(service);
    state.virtual_services.remove(&number);
    if state.is_view || state.cluster_version() < STABLE_ADDRESS_MIN_VERSION {
        return;
    }
    let former = &mut state.former_virtual_numbers;
    let place = former
        .values()
        .max()
        .map_or(0, |row| row / RELEASE_STEP + 1)
        % (u64::MAX / RELEASE_STEP);
    former.insert(service.clone(), place * RELEASE_STEP + number);
    if former.len() > RELEASED_ADDRESSES_MAX
        && let Some((oldest, _)) = former.iter().min_by_key(|(_, row)| **row)
    {
        let oldest = oldest.clone();
        former.remove(&oldest);
    }
}
