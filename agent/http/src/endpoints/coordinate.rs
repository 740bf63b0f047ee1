//! Handlers for `/v1/coordinate/*`, which read network coordinates and set them for nodes that have no agent.
//!
//! Coordinates are computed by the gossip pool.
//!
//! See the Consul HTTP API docs, "Coordinates".

use std::collections::BTreeMap;

use http::StatusCode;
use serde_json::Value;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_client::datacenters::RemoteDatacenters;
use weft_cluster::{PoolMember, PoolMembership};
use weft_proto::coordinate::{Coordinate, DIMENSIONS};
use weft_proto::json::{JsonObject, JsonWriter};
use weft_proto::v1;

use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Consul's area ID for the WAN pool.
const AREA: &str = "wan";

pub(crate) async fn nodes(call: ApiCall) -> Result<ApiReply, ApiError> {
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.coordinates();
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let mut json = JsonWriter::with_capacity(answer.rows.len() * 256 + 2);
        let shown = answer
            .rows
            .iter()
            .filter(|row| call.guard.may_read(AclResource::Node, row.node.as_bytes()));
        json.list(shown, |json, row| write_row(json, row));
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await
}

pub(crate) async fn node(call: ApiCall) -> Result<ApiReply, ApiError> {
    let name = call.path_name()?;
    call.guard
        .require(AclResource::Node, name.as_bytes(), AclAccess::Read)?;
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.coordinate(&name);
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let reply = match answer.rows {
            Some(row) => ApiReply::json_from(|json| json.array(|json| write_row(json, row))),
            None => ApiReply::empty().status(StatusCode::NOT_FOUND),
        };
        ReadResult::exact(index, reply)
    })
    .await
}

/// Returns the known server coordinates of every datacenter. The local datacenter is listed first, followed by the
/// remote datacenters in order of distance.
pub(crate) async fn datacenters(call: ApiCall) -> Result<ApiReply, ApiError> {
    let deps = &call.api.deps;
    let mut servers = match &deps.wan {
        Some(wan) => servers_of_all(wan.as_ref()).await,
        None => BTreeMap::new(),
    };
    // Always list the local datacenter, even with `disable_coordinates`.
    let own = servers.entry(deps.info.datacenter.clone());
    own.or_insert_with(|| own_servers(&call));
    let mut names = vec![deps.info.datacenter.clone()];
    names.extend(deps.datacenters.iter().flat_map(RemoteDatacenters::names));
    let known = names
        .into_iter()
        .filter_map(|name| servers.remove_entry(&name));
    Ok(ApiReply::json_from(|json| {
        json.list(known, |json, (datacenter, servers)| {
            json.object(|json| {
                json.key("Datacenter").string(&datacenter);
                json.key("AreaID").string(AREA);
                json.key("Coordinates")
                    .list(&servers, |json, (node, place)| write(json, node, place));
            });
        });
    }))
}

type ServerCoordinates = Vec<(String, Coordinate)>;

/// Returns the servers in the WAN pool that have a coordinate, grouped by datacenter.
async fn servers_of_all(wan: &dyn PoolMembership) -> BTreeMap<String, ServerCoordinates> {
    let reports = wan.diagnose().await.into_iter();
    let places = reports.filter_map(|report| Some((report.name, report.coordinate?)));
    let mut places: BTreeMap<String, Coordinate> = places.collect();
    places.extend(wan.coordinate().map(|own| (wan.local().name, own)));
    let mut servers: BTreeMap<String, ServerCoordinates> = BTreeMap::new();
    for member in wan.members() {
        let datacenter = member.tags.get("dc").cloned().unwrap_or_default();
        let suffix = format!(".{datacenter}");
        if let Some(place) = places.get(&member.name) {
            let node = member.name.strip_suffix(&suffix).unwrap_or(&member.name);
            let servers = servers.entry(datacenter).or_default();
            servers.push((node.to_owned(), *place));
        }
    }
    servers
}

/// Returns the LAN coordinates of the local datacenter's servers. Used as a fallback when the WAN pool has no
/// coordinates for them.
fn own_servers(call: &ApiCall) -> ServerCoordinates {
    let deps = &call.api.deps;
    let state = deps.backend.state();
    let mut members = deps.membership.members();
    members.retain(|member| member.tags.get("role").is_some_and(|role| role == "consul"));
    let place = |member: PoolMember| {
        let known = state
            .coordinate(&member.name)
            .and_then(|row| Coordinate::from_record(row));
        (member.name, known.unwrap_or_default())
    };
    members.into_iter().map(place).collect()
}

pub(crate) async fn update(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let body = call.json(&schemas::catalog::COORDINATE_UPDATE).await?;
    if let Some(answer) = call.forward_by_body(&body).await {
        return answer;
    }
    let object = JsonObject::root(&body)?;
    let datacenter = object.text("Datacenter")?;
    if !datacenter.is_empty() && !datacenter.eq_ignore_ascii_case(&call.api.deps.info.datacenter) {
        return Err(ApiError::internal("dc.unknown", "No path to datacenter"));
    }
    let node = object.text("Node")?;
    if node.is_empty() {
        let text = "Must provide node";
        return Err(ApiError::bad_request("coordinate.node", text));
    }
    if !object.text("Segment")?.is_empty() {
        let text = "Invalid segment: network segments are a Consul Enterprise feature";
        return Err(ApiError::bad_request("scope.enterprise", text));
    }
    call.guard
        .require(AclResource::Node, node.as_bytes(), AclAccess::Write)?;
    let coordinate = parse(&object)?;
    let backend = &call.api.deps.backend;
    backend.report_coordinate(coordinate.to_record(&node))?;
    Ok(ApiReply::empty())
}

fn parse(object: &JsonObject<'_>) -> Result<Coordinate, ApiError> {
    let wrong = || {
        let text = format!(
            "incompatible coordinate: Coord needs a Vec of {DIMENSIONS} numbers, Error, Adjustment and Height"
        );
        ApiError::bad_request("coordinate.incompatible", text)
    };
    let coord = object.object("Coord")?.ok_or_else(wrong)?;
    let number = |name: &str| coord.get(name).map_or(Some(0.0), Value::as_f64);
    let vector: Option<Vec<f64>> = coord.items("Vec")?.iter().map(Value::as_f64).collect();
    let vector = vector.and_then(|vector| vector.try_into().ok());
    let coordinate = Coordinate {
        vector: vector.ok_or_else(wrong)?,
        error: number("Error").ok_or_else(wrong)?,
        adjustment: number("Adjustment").ok_or_else(wrong)?,
        height: number("Height").ok_or_else(wrong)?,
    };
    if coordinate.is_valid() {
        Ok(coordinate)
    } else {
        Err(wrong())
    }
}

fn write_row(json: &mut JsonWriter, row: &v1::Coordinate) {
    // An undecodable coordinate can only have been written by a newer version. Fall back to the default coordinate.
    let coordinate = Coordinate::from_record(row).unwrap_or_default();
    write(json, &row.node, &coordinate);
}

fn write(json: &mut JsonWriter, node: &str, coordinate: &Coordinate) {
    json.object(|json| {
        json.key("Node").string(node);
        json.key("Segment").string("");
        write_coordinate(json.key("Coord"), coordinate);
    });
}

pub(crate) fn write_coordinate(json: &mut JsonWriter, coordinate: &Coordinate) {
    json.object(|json| {
        json.key("Vec")
            .list(coordinate.vector, |json, number| json.raw(&text(number)));
        json.key("Error").raw(&text(coordinate.error));
        json.key("Adjustment").raw(&text(coordinate.adjustment));
        json.key("Height").raw(&text(coordinate.height));
    });
}

/// Formats a finite number like Go's JSON encoder, which uses exponent notation for magnitudes below 1e-6 or at least
/// 1e21.
fn text(number: f64) -> String {
    let size = number.abs();
    if size != 0.0 && !(1e-6..1e21).contains(&size) {
        format!("{number:e}")
    } else {
        number.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn float_formatting_matches_go_json() {
        for (number, expected) in [
            (0.0, "0"),
            (1.5, "1.5"),
            (0.00001, "0.00001"),
            (-0.25, "-0.25"),
            (1e-7, "1e-7"),
            (1e21, "1e21"),
        ] {
            assert_eq!(text(number), expected);
            let read: f64 = serde_json::from_str(&text(number)).unwrap();
            assert_eq!(read, number);
        }
    }
}
