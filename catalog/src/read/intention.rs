//! Queries for the intentions that apply to a destination.

use std::sync::Arc;

use crate::config_entry::{Kind, ParsedConfigEntry};
use crate::intention::{
    CallingService, DefaultPolicy, IntentionDecision, PORT_NAME_KEYS, decide, entry_names,
};
use crate::read::{IndexedResult, StateReader};

impl<'a> StateReader<'a> {
    /// Returns the service from which `destination` inherits its intentions, if any.
    ///
    /// A destination inherits intentions if it is an alias for a port of another service and has no
    /// `service-intentions` entry itself. Blocking queries watch the destination's entry and, if that entry is missing,
    /// the destination's keys under [`PORT_NAME_KEYS`].
    #[must_use]
    pub fn intentions_inherited_from(&self, destination: &str) -> IndexedResult<Option<&'a str>> {
        let own = self.config_entry(Kind::ServiceIntentions, destination);
        if own.rows.is_some() {
            return self.answer(own.index.get(), None);
        }
        let prefix = format!("{PORT_NAME_KEYS}{}@", destination.to_ascii_lowercase());
        let keys = self.kv_list(prefix.as_bytes());
        let service = (keys.rows.first().copied()).and_then(|key| str::from_utf8(&key.value).ok());
        self.answer(own.index.get().max(keys.index.get()), service)
    }

    /// Returns the entries that apply to a destination, in the order of [`entry_names`]. Blocking queries watch all
    /// three entries, whether or not they exist, and the data read by [`Self::intentions_inherited_from`].
    #[must_use]
    pub fn intentions_of(
        &self,
        destination: &str,
    ) -> IndexedResult<[Option<&'a Arc<ParsedConfigEntry>>; 3]> {
        let inherited = self.intentions_inherited_from(destination);
        let mut index = inherited.index.get();
        let entries = entry_names(inherited.rows.unwrap_or(destination)).map(|name| {
            let found = self.config_entry(Kind::ServiceIntentions, &name);
            index = found.index.get().max(index);
            found.rows
        });
        self.answer(index, entries)
    }

    /// Runs [`decide`] with the entries of this state.
    #[must_use]
    pub fn intention_decision(
        &self,
        caller: CallingService<'_>,
        destination: &str,
        default: DefaultPolicy,
    ) -> IndexedResult<IntentionDecision> {
        let found = self.intentions_of(destination);
        let entries = found.rows.map(|entry| entry.map(|entry| &**entry));
        let decision = decide(entries, caller, default, found.index.get());
        self.answer(found.index.get(), decision)
    }
}
