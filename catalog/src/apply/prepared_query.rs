//! Creates, updates and deletes prepared queries, and deletes the queries of an invalidated session.
//!
//! Enforces unique ids and names, and the size and count limits. Templates are compiled before the command is proposed,
//! so that replicas do not have to agree on the result.
//!
//! See the Consul HTTP API, "Prepared queries".

use prost::Message as _;
use weft_proto::v1::{self, PreparedQueryVerb};

use crate::keys::{self, FoldedName, NamePair};
use crate::prepared_query::{QUERIES_MAX, QUERY_BYTES_MAX, QUERY_RENAMED_REASON};
use crate::prepared_query_name::name_key;
use crate::refusal::{CatalogCommandResult, conflict, internal, invalid, unit};
use crate::rows::StateChange;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    command: &v1::PreparedQueryCommand,
) -> CatalogCommandResult {
    let Some(query) = command.query.as_ref().filter(|query| !query.id.is_empty()) else {
        return Err(invalid("query.missing", "the command names no query"));
    };
    let id = keys::name(&query.id);
    let before = change.state.queries.get(&id).cloned();
    match (command.verb(), before) {
        (PreparedQueryVerb::Create, None) => set(change, query, change.index),
        (PreparedQueryVerb::Create, Some(_)) => Err(internal(
            "query.id.exists",
            format!("Prepared query '{}' exists already", query.id),
        )),
        (PreparedQueryVerb::Update | PreparedQueryVerb::Delete, None) => Err(internal(
            "query.unknown",
            format!("Cannot modify non-existent prepared query: '{}'", query.id),
        )),
        (PreparedQueryVerb::Update, Some(before)) => {
            check_authorized_name(command, &before)?;
            set(change, query, before.create_index)
        }
        (PreparedQueryVerb::Delete, Some(before)) => {
            check_authorized_name(command, &before)?;
            change.drop_query(&id);
            Ok(unit())
        }
        (PreparedQueryVerb::Unspecified, _) => Err(invalid(
            "query.verb.unknown",
            "the command does not say what to do with the query",
        )),
    }
}

/// Rejects the command if the query was renamed after the caller was authorized, because permissions are checked
/// against the query's name.
fn check_authorized_name(
    command: &v1::PreparedQueryCommand,
    present: &v1::PreparedQuery,
) -> Result<(), v1::Refusal> {
    match &command.judged_name {
        Some(authorized) if *authorized != present.name => Err(conflict(
            QUERY_RENAMED_REASON,
            "the prepared query was renamed meanwhile",
        )),
        _ => Ok(()),
    }
}

fn set(
    change: &mut StateChange<'_>,
    query: &v1::PreparedQuery,
    created: u64,
) -> CatalogCommandResult {
    let id = keys::name(&query.id);
    check_bounds(change, query, &id)?;
    check_name(change, query, &id)?;
    if !query.session.is_empty()
        && !change
            .state
            .sessions
            .contains_key(keys::fold(&query.session).as_ref())
    {
        return Err(internal(
            "query.session",
            format!("invalid session \"{}\"", query.session),
        ));
    }
    let mut query = query.clone();
    query.create_index = created;
    query.modify_index = change.index;
    change.put_query(query);
    Ok(unit())
}

fn check_bounds(
    change: &StateChange<'_>,
    query: &v1::PreparedQuery,
    id: &FoldedName,
) -> Result<(), v1::Refusal> {
    let bytes = query.encoded_len();
    if bytes > QUERY_BYTES_MAX {
        return Err(invalid(
            "query.too_large",
            format!("prepared query of {bytes} bytes exceeds the limit of {QUERY_BYTES_MAX} bytes"),
        ));
    }
    if change.state.queries.len() >= QUERIES_MAX && !change.state.queries.contains_key(id) {
        return Err(invalid(
            "query.too_many",
            format!("there are {QUERIES_MAX} prepared queries already; delete some"),
        ));
    }
    Ok(())
}

/// Checks that the name does not collide with another query's name or with any query id, because a query can be
/// executed by name or by id.
fn check_name(
    change: &StateChange<'_>,
    query: &v1::PreparedQuery,
    id: &FoldedName,
) -> Result<(), v1::Refusal> {
    let Some(name) = name_key(query) else {
        return Ok(());
    };
    let taken = change.state.query_names.get(&name);
    if taken.is_some_and(|taken| taken != id) {
        return Err(internal(
            "query.name.taken",
            match query.name.as_str() {
                "" => "a query template with an empty name already exists".to_owned(),
                name => format!("name '{name}' aliases an existing query name"),
            },
        ));
    }
    if change.state.queries.contains_key(&name) {
        return Err(internal(
            "query.name.is_id",
            format!("name '{}' aliases an existing query ID", query.name),
        ));
    }
    Ok(())
}

/// Removes the prepared queries that are bound to an invalidated session.
pub(crate) fn drop_queries_of_session(change: &mut StateChange<'_>, session: &FoldedName) {
    let bound: Vec<FoldedName> = change
        .state
        .queries_by_session
        .range(NamePair(session.clone(), "".into())..)
        .take_while(|key| key.0 == *session)
        .map(|key| key.1.clone())
        .collect();
    for id in bound {
        change.drop_query(&id);
    }
}
