//! Queries on namespaces.

use std::sync::Arc;

use weft_base::ShellCommand;
use weft_proto::service_name::{ServiceName, is_default};
use weft_proto::v1;

use crate::read::{IndexedResult, StateReader};
use crate::refusal::invalid;
use crate::topics::TableTopic;
use crate::{CatalogState, keys};

impl CatalogState {
    /// Returns `true` if the namespace exists. `default` always exists, and is the only namespace that exists in a
    /// view.
    #[must_use]
    pub fn has_namespace(&self, name: &str) -> bool {
        is_default(name) || self.namespaces.contains_key(keys::fold(name).as_ref())
    }

    /// Checks that a namespace exists before writing to it.
    ///
    /// # Errors
    ///
    /// Returns `namespace.unknown` if the namespace does not exist.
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

    /// Returns a digest that changes whenever a namespace is created, updated or deleted.
    #[must_use]
    pub fn namespaces_digest(&self) -> u64 {
        self.namespaces.sum()
    }
}

impl<'a> StateReader<'a> {
    /// Resolves the key of a registered service to a namespace and name. The instances are checked to determine whether
    /// a slash in the key is a namespace separator or part of the name.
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

    /// Returns all namespaces except `default`, sorted by name. Blocking queries watch the operator table.
    #[must_use]
    pub fn namespaces(&self) -> IndexedResult<Vec<&'a Arc<v1::Namespace>>> {
        self.trace.note_table(TableTopic::Operator);
        self.answer(
            self.state.scalars.tables.operator,
            self.state.namespaces.values().collect(),
        )
    }
}
