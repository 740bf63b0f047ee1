//! Which namespace a name of the mesh belongs to. Intentions know only names, so two teams must not share one by accident.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterPlanner, ObjectProblem};

const SUFFIX_ANNOTATION: &str = "weft/name-suffix";
const NAME_BYTES_MAX: usize = 63;

#[derive(Clone, Debug, Default)]
pub(crate) struct NameOwners {
    /// `CLUSTER/NAMESPACE` by name.
    pub(crate) namespaces: BTreeMap<String, String>,
    /// The services that were registered by other means.
    pub(crate) outside: BTreeSet<String>,
}

impl ClusterPlanner<'_> {
    /// A name stays with its namespace for as long as that exists, also without pods: its intentions are still there.
    pub(super) fn release_names(&mut self) {
        let own = format!("{}/", self.options.cluster);
        self.owners.namespaces.retain(|_, owner| {
            owner
                .strip_prefix(&own)
                .is_none_or(|namespace| self.namespaces.contains_key(namespace))
        });
    }

    /// The name in the mesh for a Service or a service account.
    pub(super) fn mesh_name(
        &mut self,
        namespace: &str,
        name: &str,
    ) -> Result<String, ObjectProblem> {
        let suffix = self
            .namespaces
            .get(namespace)
            .and_then(|namespace| namespace.annotations.get(SUFFIX_ANNOTATION));
        let name = match suffix
            .map(|suffix| suffix.trim_start_matches('-'))
            .filter(|suffix| !suffix.is_empty())
        {
            Some(suffix) => format!("{name}-{suffix}"),
            None => name.to_owned(),
        };
        let name = name.replace('.', "-");
        self.claim(namespace, &name)?;
        Ok(name)
    }

    pub(super) fn claim(&mut self, namespace: &str, name: &str) -> Result<(), ObjectProblem> {
        let is_label = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name
                .bytes()
                .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'));
        if !is_label || name.ends_with("-sidecar-proxy") {
            return Err((
                "InvalidName",
                format!(
                    "{name:?} cannot be the name of a service: use at most {NAME_BYTES_MAX} lower-case letters, digits, - and _, without -sidecar-proxy at the end"
                ),
            ));
        }
        let own = format!("{}/{namespace}", self.options.cluster);
        let owner = match self.owners.namespaces.get(name) {
            _ if self
                .options
                .shared_names
                .iter()
                .any(|shared| shared == name) =>
            {
                return Ok(());
            }
            Some(owner) if *owner == own => return Ok(()),
            Some(owner) => format!(
                "the namespace {}",
                owner.trim_start_matches(&format!("{}/", self.options.cluster))
            ),
            None if self.owners.outside.contains(name) => "a service outside Kubernetes".to_owned(),
            None => {
                self.owners.namespaces.insert(name.to_owned(), own);
                return Ok(());
            }
        };
        Err((
            "NameTaken",
            format!(
                "the name {name} belongs to {owner}: choose another, give this namespace the annotation {SUFFIX_ANNOTATION}, or list the name in the chart's sharedNames"
            ),
        ))
    }
}
