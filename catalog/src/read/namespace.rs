//! Queries of namespaces.

use std::sync::Arc;

use weft_base::ShellCommand;
use weft_proto::service_name::{ServiceName, is_default};
use weft_proto::v1;

use crate::read::{IndexedResult, StateReader};
use crate::refusal::invalid;
use crate::topics::TableTopic;
use crate::{CatalogState, keys};

impl CatalogState {
    /// Whether the namespace exists; `default` always does. Views have no others.
    #[must_use]
    pub fn has_namespace(&self, name: &str) -> bool {
        is_default(name) || self.namespaces.contains_key(keys::fold(name).as_ref())
    }

    /// Refuses a write into a namespace that does not exist.
    ///
    /// # Errors
    /// `namespace.unknown`.
    pub fn require_namespace(&self, name: &str) -> Result<(), v1::Refusal> {
        if self.has_namespace(name) {
            return Ok(());
        }
        Err(invalid(
            "namespace.unknown",
            format!(
                "Namespace not found: {name:?}. Create it with `{}`",
                ShellCommand::new("weft namespace create").spaced_flag("name", name)
            ),
        ))
    }

    /// Changes whenever a namespace is created, changed or deleted.
    #[must_use]
    pub fn namespaces_digest(&self) -> u64 {
        self.namespaces.sum()
    }
}

impl<'a> StateReader<'a> {
    /// The name behind the key of a registered service. Only its instances show whether a slash is that of a namespace.
    #[must_use]
    pub fn service_name<'k>(&self, key: &'k str) -> ServiceName<'k> {
        let is_namespaced =
            key.contains('/') && self.group(key).all(|row| !row.service.namespace.is_empty());
        if is_namespaced {
            ServiceName::parse(key)
        } else {
            ServiceName::new("", key)
        }
    }

    /// All namespaces but `default`, sorted by name. Scope: the operator table.
    #[must_use]
    pub fn namespaces(&self) -> IndexedResult<Vec<&'a Arc<v1::Namespace>>> {
        self.trace.note_table(TableTopic::Operator);
        self.answer(
            self.state.scalars.tables.operator,
            self.state.namespaces.values().collect(),
        )
    }
}
