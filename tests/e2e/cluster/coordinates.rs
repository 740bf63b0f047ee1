//! Tests network coordinates: computation for every node, RTT estimates, and sorting by distance.

use serde_json::Value;
use weft_harness::{World, output_text};

fn coordinates(w: &World, n: usize) -> Vec<Value> {
    let all = w.at(n).get("/v1/coordinate/nodes").unwrap().ok().json();
    all.as_array().unwrap().clone()
}

fn names(rows: &Value) -> Vec<String> {
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| row["Node"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn nodes_compute_coordinates_and_results_sort_by_distance() {
    let mut w = World::servers(3).start();
    // A node's error estimate drops below the initial 1.5 once it has measured its peers.
    w.until("a coordinate of each node", || {
        let rows = coordinates(&w, 1);
        let sure = |row: &Value| row["Coord"]["Error"].as_f64().unwrap() < 1.5;
        (rows.len() == 3 && rows.iter().all(sure)).then_some(())
    });
    let printed = w.cli(2, &["rtt", "s1", "s3"]);
    assert!(printed.status.success(), "{}", output_text(&printed));
    let text = output_text(&printed);
    let milliseconds: f64 = text
        .strip_prefix("Estimated s1 <-> s3 rtt: ")
        .and_then(|text| text.split(' ').next())
        .and_then(|number| number.parse().ok())
        .unwrap_or_else(|| panic!("{text}"));
    assert!(milliseconds > 0.0 && milliseconds < 500.0, "{text}");
    let own = w.cli(2, &["rtt", "s1"]);
    assert!(
        output_text(&own).starts_with("Estimated s1 <-> s2 rtt: "),
        "{}",
        output_text(&own)
    );
    let wide = w.until("coordinates between the servers of all datacenters", || {
        let output = w.cli(2, &["rtt", "-wan", "s1.dc1", "s3.dc1"]);
        output.status.success().then_some(output)
    });
    assert!(
        output_text(&wide).contains("(using WAN coordinates)"),
        "{}",
        output_text(&wide)
    );
    let unknown = w.cli(2, &["rtt", "s1", "nobody"]);
    assert!(!unknown.status.success());
    assert!(output_text(&unknown).contains("Could not find a coordinate for node \"nobody\""));

    // With `near=_agent`, the queried node sorts first and an external node with a distant coordinate sorts last.
    let index = w.at(1).get("/v1/catalog/nodes").unwrap().ok().index();
    w.at(3)
        .put(
            "/v1/catalog/register",
            r#"{"Node":"a-far","Address":"10.0.0.1"}"#,
        )
        .unwrap()
        .ok();
    let registered = w.at(1).get("/v1/catalog/nodes").unwrap().ok().index();
    assert!(registered > index);
    w.at(3)
        .put(
            "/v1/coordinate/update",
            r#"{"Node":"a-far","Coord":{"Vec":[5,0,0,0,0,0,0,0],"Error":0.1,"Height":0.001,"Adjustment":0}}"#,
        )
        .unwrap()
        .ok();
    w.until("its coordinate", || {
        (w.at(2).get("/v1/coordinate/node/a-far").unwrap().status == 200).then_some(())
    });
    let sorted = w.at(2).get("/v1/catalog/nodes?near=_agent").unwrap().ok();
    let order = names(&sorted.json());
    assert_eq!(order.first().map(String::as_str), Some("s2"), "{order:?}");
    assert_eq!(order.last().map(String::as_str), Some("a-far"), "{order:?}");
    assert_eq!(
        sorted.index(),
        registered,
        "coordinates move no index but their own"
    );

    // Coordinates survive a server restart and are deleted together with their node.
    w.stop(2);
    w.restart(2);
    let place = w
        .at(2)
        .get("/v1/coordinate/node/a-far")
        .unwrap()
        .ok()
        .json();
    assert_eq!(place[0]["Coord"]["Vec"][0], 5);
    w.at(2)
        .put("/v1/catalog/deregister", r#"{"Node":"a-far"}"#)
        .unwrap()
        .ok();
    assert_eq!(
        w.at(2).get("/v1/coordinate/node/a-far").unwrap().status,
        404
    );
}

#[test]
fn agent_with_coordinates_disabled_does_not_report_coordinate() {
    let w = World::servers(1)
        .with("-hcl=disable_coordinates = true")
        .start();
    let reported = r#"{"Node":"s1","Coord":{"Vec":[1,0,0,0,0,0,0,0],"Error":0.1,"Height":0.001}}"#;
    w.at(1).put("/v1/coordinate/update", reported).unwrap().ok();
    // If the server reported its own coordinate, it would have been written by the time this update is.
    let rows = w.until("the report", || {
        Some(coordinates(&w, 1)).filter(|rows| !rows.is_empty())
    });
    assert_eq!(rows[0]["Coord"]["Vec"][0], 1);
    let about = w.at(1).get("/v1/agent/self").unwrap().ok().json();
    assert_eq!(about["Coord"]["Error"], 1.5);
}
