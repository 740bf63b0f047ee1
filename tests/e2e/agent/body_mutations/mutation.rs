//! Generates the mutations of a JSON body.

use serde_json::{Map, Value, json};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mutation {
    /// The key occurs twice.
    Repeated,
    /// The key also occurs in lower case.
    SpelledTwice,
    Misspelt,
    WrongType,
}

/// A body with one mutation.
pub(super) struct MutatedBody {
    pub(super) mutation: Mutation,
    /// JSON pointer to the mutated field.
    pub(super) path: String,
    /// The key that the error or warning must mention. For a map value of the wrong type, this is the key of the map
    /// itself.
    pub(super) key: String,
    pub(super) text: String,
}

/// Placeholder for the second occurrence of a key, because a [`Value`] cannot contain duplicate keys.
const REPETITION: &str = "(repetition)";

/// Returns all mutations of all keys. Lowercase keys are user-defined map keys, which cannot be misspelt.
pub(super) fn mutations(body: &Value) -> Vec<MutatedBody> {
    let mut all = Vec::new();
    for (parent, key) in members(body, "") {
        let is_field = key != key.to_ascii_lowercase();
        let of_names = [Mutation::SpelledTwice, Mutation::Misspelt];
        let of_names = of_names.into_iter().filter(|_| is_field);
        for mutation in of_names.chain([Mutation::Repeated, Mutation::WrongType]) {
            let mut copy = body.clone();
            let object = copy.pointer_mut(&parent).and_then(Value::as_object_mut);
            mutate(object.unwrap(), &key, mutation);
            let named = match parent.rsplit_once('/') {
                Some((_, map)) if !is_field && mutation == Mutation::WrongType => map,
                _ => &key,
            };
            all.push(MutatedBody {
                mutation,
                path: format!("{parent}/{key}"),
                key: named.to_owned(),
                text: copy.to_string().replace(REPETITION, &key),
            });
        }
    }
    all
}

/// Returns every key in `value`, recursively, paired with the JSON pointer of its parent object.
fn members(value: &Value, pointer: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(members(item, &format!("{pointer}/{index}")));
    }
    for (key, member) in value.as_object().into_iter().flatten() {
        found.push((pointer.to_owned(), key.clone()));
        found.extend(members(member, &format!("{pointer}/{key}")));
    }
    found
}

fn mutate(object: &mut Map<String, Value>, key: &str, mutation: Mutation) {
    let value = object[key].clone();
    match mutation {
        Mutation::Repeated => object.insert(REPETITION.to_owned(), value),
        Mutation::SpelledTwice => object.insert(key.to_ascii_lowercase(), value),
        Mutation::Misspelt => {
            object.remove(key);
            object.insert(format!("{key}q"), value)
        }
        // Use an object as the wrong type (or a number in place of an object), because config entries coerce between
        // strings, numbers and booleans, and accept a single value as a list.
        Mutation::WrongType if value.is_object() => object.insert(key.to_owned(), json!(7)),
        Mutation::WrongType => object.insert(key.to_owned(), json!({"wrong": 7})),
    };
}
