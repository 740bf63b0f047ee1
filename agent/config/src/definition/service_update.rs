//! Changes to the tags, metadata and weights of a registered service.
//!
//! [`InPlaceUpdate`] is both the body of `PUT /v1/agent/service/update/ID` and the *overlay* of a service: the sum of
//! its updates, which the agent applies on top of the service's definition.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_base::excerpt;
use weft_proto::v1;

use super::fields::{ObjectReader, UnknownKeys};
use super::service::DefinitionError;
use super::service_parse::{check_meta, optional_weight};
use super::tag_check::tag_problem;

/// Maximum number of entries in each list of an update, and of tags that an overlay adds.
const ENTRIES_MAX: usize = 256;
/// Prefix of the metadata keys that determine how weft itself treats an instance.
const RESERVED_META_PREFIX: &str = "weft-";

/// A set of changes. No tag or key is both added and removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct InPlaceUpdate {
    /// Tags to append, in this order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub add_tags: Vec<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub remove_tags: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub set_meta: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub remove_meta: BTreeSet<String>,
    #[serde(skip_serializing_if = "WeightsUpdate::is_empty")]
    pub weights: WeightsUpdate,
}

/// New weights. `None` keeps a weight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WeightsUpdate {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passing: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<u32>,
}

impl WeightsUpdate {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.passing.or(self.warning).is_none()
    }
}

impl InPlaceUpdate {
    /// Parses the body of a request. `null` is an empty update.
    ///
    /// Returns a [`DefinitionError`] if the body is invalid. An unknown field is an error too, because the rest of the
    /// update would otherwise be applied without it.
    pub fn parse(body: &Value) -> Result<Self, DefinitionError> {
        let mut fields = ObjectReader::open("", body, UnknownKeys::Ignore)?;
        let update = Self {
            add_tags: bounded_list(&mut fields, "AddTags")?,
            remove_tags: bounded_list(&mut fields, "RemoveTags")?,
            set_meta: fields.text_map(&["SetMeta"])?,
            remove_meta: bounded_list(&mut fields, "RemoveMeta")?,
            weights: read_weights(&mut fields)?,
        };
        reject_unknown(
            &fields,
            "AddTags, RemoveTags, SetMeta, RemoveMeta and Weights",
        )?;
        update.validate()?;
        Ok(update)
    }

    fn validate(&self) -> Result<(), DefinitionError> {
        for tag in &self.add_tags {
            if let Some(problem) = tag_problem(tag) {
                return Err(invalid(format!("AddTags: {problem}")));
            }
            if self.remove_tags.contains(tag) {
                return Err(invalid(format!(
                    "the tag {tag:?} is in both AddTags and RemoveTags"
                )));
            }
        }
        check_meta(&self.set_meta.clone().into())?;
        let mut removed = self.remove_meta.iter();
        if let Some(key) = removed.find(|key| self.set_meta.contains_key(*key)) {
            return Err(invalid(format!(
                "the key {key:?} is in both SetMeta and RemoveMeta"
            )));
        }
        let mut keys = self.set_meta.keys().chain(&self.remove_meta);
        match keys.find(|key| key.starts_with(RESERVED_META_PREFIX)) {
            None => Ok(()),
            Some(key) => Err(invalid(format!(
                "SetMeta and RemoveMeta cannot change {:?}, because weft uses the keys that begin with {RESERVED_META_PREFIX}: register the service again",
                excerpt(key)
            ))),
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.changes_tags() && !self.changes_meta() && self.weights.is_empty()
    }

    #[must_use]
    pub fn changes_tags(&self) -> bool {
        !self.add_tags.is_empty() || !self.remove_tags.is_empty()
    }

    #[must_use]
    pub fn changes_meta(&self) -> bool {
        !self.set_meta.is_empty() || !self.remove_meta.is_empty()
    }

    /// Adds the changes of `later`, which take precedence.
    pub fn merge(&mut self, later: &Self) {
        self.add_tags.retain(|tag| !later.remove_tags.contains(tag));
        self.remove_tags.extend(later.remove_tags.iter().cloned());
        for tag in &later.add_tags {
            self.remove_tags.remove(tag);
            if !self.add_tags.contains(tag) {
                self.add_tags.push(tag.clone());
            }
        }
        self.set_meta
            .retain(|key, _| !later.remove_meta.contains(key));
        self.set_meta.extend(later.set_meta.clone());
        self.remove_meta
            .retain(|key| !later.set_meta.contains_key(key));
        self.remove_meta.extend(later.remove_meta.iter().cloned());
        self.weights.passing = later.weights.passing.or(self.weights.passing);
        self.weights.warning = later.weights.warning.or(self.weights.warning);
    }

    /// Drops the changes that make no difference to `service`. This bounds the size of an overlay, and returns a value
    /// to the control of the definition once the two agree.
    pub fn retain_differences(&mut self, service: &v1::Service) {
        self.add_tags.retain(|tag| !service.tags.contains(tag));
        self.remove_tags.retain(|tag| service.tags.contains(tag));
        self.set_meta
            .retain(|key, value| service.meta.get(key.as_str()) != Some(&*value));
        self.remove_meta
            .retain(|key| service.meta.contains_key(key.as_str()));
        let own = &mut self.weights;
        let current = weights_of(service);
        own.passing = own.passing.filter(|weight| *weight != current.passing);
        own.warning = own.warning.filter(|weight| *weight != current.warning);
    }

    /// Checks that `service` stays within its limits with this overlay.
    ///
    /// Returns a [`DefinitionError`] that names the exceeded limit.
    pub fn check_limits(&self, service: &v1::Service) -> Result<(), DefinitionError> {
        if self.add_tags.len() > ENTRIES_MAX {
            return Err(DefinitionError::TooMany {
                path: "AddTags, together with earlier updates,".to_owned(),
                count: self.add_tags.len(),
                max: ENTRIES_MAX,
            });
        }
        let mut updated = service.clone();
        self.apply_to(&mut updated);
        check_meta(&updated.meta)
    }

    pub fn apply_to(&self, service: &mut v1::Service) {
        service.tags.retain(|tag| !self.remove_tags.contains(tag));
        for tag in &self.add_tags {
            if !service.tags.contains(tag) {
                service.tags.push(tag.clone());
            }
        }
        if self.changes_meta() {
            let kept = service.meta.iter();
            let kept = kept.filter(|(key, _)| !self.remove_meta.contains(*key));
            let pairs = kept.chain(&self.set_meta);
            let pairs = pairs.map(|(key, value)| (key.clone(), value.clone()));
            service.meta = pairs.collect::<BTreeMap<_, _>>().into();
        }
        if !self.weights.is_empty() {
            let current = weights_of(service);
            service.weights = Some(v1::Weights {
                passing: self.weights.passing.unwrap_or(current.passing),
                warning: self.weights.warning.unwrap_or(current.warning),
            });
        }
    }
}

/// Returns the weights of `service`. Both default to 1.
#[must_use]
pub fn weights_of(service: &v1::Service) -> v1::Weights {
    service.weights.unwrap_or(v1::Weights {
        passing: 1,
        warning: 1,
    })
}

fn bounded_list<T: FromIterator<String>>(
    fields: &mut ObjectReader<'_>,
    name: &'static str,
) -> Result<T, DefinitionError> {
    let items = fields.texts(&[name])?;
    if items.len() > ENTRIES_MAX {
        return Err(DefinitionError::TooMany {
            path: name.to_owned(),
            count: items.len(),
            max: ENTRIES_MAX,
        });
    }
    Ok(items.into_iter().collect())
}

fn read_weights(fields: &mut ObjectReader<'_>) -> Result<WeightsUpdate, DefinitionError> {
    let value = fields.take(&["Weights"]).unwrap_or(&Value::Null);
    let mut fields = ObjectReader::open("Weights", value, UnknownKeys::Ignore)?;
    let weights = WeightsUpdate {
        passing: optional_weight(&mut fields, "Passing")?,
        warning: optional_weight(&mut fields, "Warning")?,
    };
    reject_unknown(&fields, "Passing and Warning")?;
    Ok(weights)
}

fn reject_unknown(fields: &ObjectReader<'_>, known: &str) -> Result<(), DefinitionError> {
    match fields.first_unread() {
        None => Ok(()),
        Some(path) => Err(invalid(format!(
            "unknown field {path:?}: the fields are {known}"
        ))),
    }
}

fn invalid(why: impl std::fmt::Display) -> DefinitionError {
    DefinitionError::invalid("service.update.invalid", format!("Invalid update: {why}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_update_is_rejected_with_its_cause() {
        let cases = [
            (json!({"Tags": ["a"]}), "unknown field \"Tags\""),
            (json!({"Weights": {"Pasing": 1}}), "\"Weights.Pasing\""),
            (json!({"Weights": {"Passing": 65_536}}), "Invalid Weights"),
            (json!({"AddTags": "a"}), "AddTags must be a list"),
            (json!({"AddTags": [""]}), "1 to 255 bytes"),
            (json!({"RemoveTags": vec!["a"; 257]}), "limit of 256"),
            (
                json!({"AddTags": ["a"], "RemoveTags": ["a"]}),
                "both AddTags and RemoveTags",
            ),
            (
                json!({"SetMeta": {"a": ""}, "RemoveMeta": ["a"]}),
                "both SetMeta and RemoveMeta",
            ),
            (json!({"SetMeta": {"a b": ""}}), "invalid characters"),
            (json!({"RemoveMeta": ["weft-scope"]}), "\"weft-scope\""),
        ];
        for (body, expected) in cases {
            let error = InPlaceUpdate::parse(&body).unwrap_err().to_string();
            assert!(error.contains(expected), "{body}: {error}");
        }
    }

    fn one_change() -> impl Strategy<Value = InPlaceUpdate> {
        (0..6_usize, "[abc]", 1..3_u32).prop_map(|(kind, name, number)| {
            let bodies = [
                json!({"AddTags": [name]}),
                json!({"RemoveTags": [name]}),
                json!({"SetMeta": {&name: number.to_string()}}),
                json!({"RemoveMeta": [name]}),
                json!({"Weights": {"Passing": number}}),
                json!({"Weights": {"Warning": number}}),
            ];
            InPlaceUpdate::parse(&bodies[kind]).unwrap()
        })
    }

    proptest! {
        #[test]
        fn overlay_equals_its_updates_in_sequence(updates in prop::collection::vec(one_change(), 0..12)) {
            let registered = v1::Service {
                tags: vec!["a".to_owned()],
                meta: [("a".to_owned(), "1".to_owned())].into(),
                weights: Some(v1::Weights { passing: 1, warning: 2 }),
                ..v1::Service::default()
            };
            let mut in_sequence = registered.clone();
            let mut at_once = registered.clone();
            let mut overlay = InPlaceUpdate::default();
            for update in &updates {
                update.apply_to(&mut in_sequence);
                overlay.merge(update);
                overlay.retain_differences(&registered);
            }
            overlay.apply_to(&mut at_once);
            in_sequence.tags.sort();
            at_once.tags.sort();
            prop_assert_eq!(overlay.is_empty(), in_sequence == registered);
            prop_assert_eq!(at_once, in_sequence);
        }
    }
}
