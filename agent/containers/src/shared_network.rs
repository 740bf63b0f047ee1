//! Handles guest containers, which use `network_mode: service:NAME` to run in another container's network.
//!
//! Calls from the guest and from the network's owner cannot be distinguished, so the mesh treats both containers as the
//! owner's service.

use crate::container::{Container, NetworkMode};
use crate::labels::{self, LabelledService, list, requests_mesh};

const ALLOW: &str = "weft.allow";
/// List-valued labels that are merged from a guest into the network owner's labels.
const LISTS: [&str; 3] = [ALLOW, "weft.public", "weft.exclude"];

/// Returns the container that owns the network used by `guest`.
pub(crate) fn owner_of<'a>(guest: &Container, all: &'a [Container]) -> Option<&'a Container> {
    let NetworkMode::Container(owner) = &guest.network_mode else {
        return None;
    };
    let named = all.iter().find(|one| one.name == *owner);
    named.or_else(|| all.iter().find(|one| one.id.starts_with(owner)))
}

/// Copies each network owner's addresses and ports to its guest containers. For mesh containers, also merges the
/// guest's list labels into the owner, and replaces the guest's name with the owner's name in `weft.allow`.
pub(crate) fn merged(all: &[Container]) -> Vec<Container> {
    let mut merged = all.to_vec();
    let mut renamed = Vec::new();
    for (at, guest) in all.iter().enumerate() {
        let Some(owner) = owner_of(guest, all) else {
            continue;
        };
        if let (Some(state), Some(shared)) = (&mut merged[at].running, &owner.running) {
            state.addresses.clone_from(&shared.addresses);
            state.ports.extend(&shared.ports);
        }
        let (Some(of_guest), Some(of_owner)) = (in_mesh(guest), in_mesh(owner)) else {
            continue;
        };
        for one in merged.iter_mut().filter(|one| one.id == owner.id) {
            for (label, more) in guest
                .labels
                .iter()
                .filter(|(label, _)| LISTS.contains(&label.as_str()))
            {
                one.labels
                    .entry(label.clone())
                    .or_default()
                    .extend([",", more]);
            }
        }
        if guest.project() == owner.project() {
            renamed.push((guest.project(), of_guest.name, of_owner.name));
        }
    }
    for (project, guest, owner) in renamed {
        let of_project = merged.iter_mut().filter(|one| one.project() == project);
        for allowed in of_project.filter_map(|one| one.labels.get_mut(ALLOW)) {
            let callers = list(Some(allowed)).into_iter();
            let callers: Vec<_> = callers
                .map(|name| {
                    if labels::without_dots(&name).eq_ignore_ascii_case(&guest) {
                        owner.clone()
                    } else {
                        name
                    }
                })
                .collect();
            *allowed = callers.join(",");
        }
    }
    merged
}

/// Returns a warning if the mesh labels of a guest container cannot be fully applied.
pub(crate) fn problem(guest: &Container, owner: &Container) -> Option<String> {
    let name = &owner.name;
    if !requests_mesh(&owner.labels) {
        return Some(format!(
            "it uses the network of {name}, which is not in the mesh: add weft.mesh=true there"
        ));
    }
    let is_ignored = |label: &&String| {
        label.starts_with("weft.")
            && !LISTS.contains(&label.as_str())
            && !["weft.mesh", "weft.service"].contains(&label.as_str())
    };
    labels::parse(&guest.labels).err().or_else(|| {
        let label = guest.labels.keys().find(is_ignored)?;
        Some(format!(
            "{label} has no effect, because it uses the network of {name}: move the label there"
        ))
    })
}

fn in_mesh(container: &Container) -> Option<LabelledService> {
    labels::parse(&container.labels)
        .ok()?
        .filter(|service| service.mesh.is_some())
}
