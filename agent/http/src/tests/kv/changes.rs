//! Tests for incremental watches of keys.

use serde_json::{Value, json};
use weft_proto::v1::{self, stamped::Command};

use crate::tests::blocking::until;
use crate::tests::permissions::{DENY, ROOT};
use crate::tests::world::{Answer, World};

/// Returns `[Reset, keys in Set, Deleted, DeletedTrees]`.
fn summary(answer: &Answer) -> Value {
    let body = answer.json();
    let set: Vec<_> = body["Set"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry["Key"])
        .collect();
    json!([body["Reset"], set, body["Deleted"], body["DeletedTrees"]])
}

fn path(since: u64) -> String {
    format!("/v1/kv/app/?recurse&deletions&since={since}")
}

fn reap_everything(world: &World) {
    let up_to_index = u64::MAX;
    world
        .backend
        .apply(Command::TombstoneReap(v1::TombstoneReap { up_to_index }));
}

#[tokio::test]
async fn response_has_the_net_changes_or_everything() {
    let world = World::start().await;
    for key in ["app/a", "app/b", "app/old/1", "app/same", "other"] {
        world.ask(&format!("PUT /v1/kv/{key}"), "1").await;
    }
    let first = world.get(&path(0)).await;
    assert_eq!(first.header("X-Weft-Applied"), "deletions");
    assert_eq!(
        summary(&first),
        json!([true, ["app/a", "app/b", "app/old/1", "app/same"], [], []])
    );
    for request in [
        "PUT /v1/kv/app/a",
        "DELETE /v1/kv/app/b",
        "DELETE /v1/kv/app/old/?recurse",
        "DELETE /v1/kv/other",
    ] {
        world.ask(request, "2").await;
    }
    let second = world.get(&path(first.index())).await;
    assert_eq!(
        summary(&second),
        json!([false, ["app/a"], ["app/b"], ["app/old/"]])
    );
    reap_everything(&world);
    assert_eq!(
        summary(&world.get(&path(second.index())).await),
        json!([false, [], [], []])
    );
    assert_eq!(
        summary(&world.get(&path(first.index())).await),
        json!([true, ["app/a", "app/same"], [], []])
    );
    world.ask("DELETE /v1/kv/?recurse", "").await;
    assert_eq!(
        summary(&world.get(&path(second.index())).await),
        json!([false, [], [], ["app/"]])
    );
    world.stop().await;
}

#[tokio::test]
async fn waiting_watch_is_not_reset_by_garbage_collection_of_other_keys() {
    let world = World::start().await;
    world.ask("PUT /v1/kv/app/a", "1").await;
    let since = world.get(&path(0)).await.index();
    let waiting = format!("{}&index={since}&wait=60s", path(since));
    let (answer, ()) = tokio::join!(world.get(&waiting), async {
        until("the watch", || world.backend.watches() == 1).await;
        world.ask("PUT /v1/kv/other", "1").await;
        world.ask("DELETE /v1/kv/other", "").await;
        reap_everything(&world);
        world.ask("PUT /v1/kv/app/b", "1").await;
    });
    assert_eq!(summary(&answer), json!([false, ["app/b"], [], []]));

    let since = answer.index();
    world.ask("PUT /v1/kv/other", "2").await;
    let timed_out = world
        .get(&format!("{}&index={since}&wait=20ms", path(since)))
        .await;
    assert_eq!(summary(&timed_out), json!([false, [], [], []]));
    assert_eq!(timed_out.index(), since + 1);
    world.stop().await;
}

#[tokio::test]
async fn hidden_changes_are_omitted_and_new_permissions_reset_the_copy() {
    let world = World::with_acls(DENY).await;
    world.tokens.grant("root", ROOT);
    let write = async |request: &str| world.ask_as("root", request, "1").await;
    for key in ["app/a", "app/secret/1", "app/secret/2", "app/secret/shared"] {
        write(&format!("PUT /v1/kv/{key}")).await;
    }
    let all = r#"key_prefix "app/" { policy = "read" }"#;
    let exceptions = r#"key_prefix "app/secret/" { policy = "deny" } key "app/secret/shared" { policy = "read" }"#;
    world.tokens.grant("", &format!("{all} {exceptions}"));
    let next = |answer: &Answer| {
        let permissions = answer.json()["Permissions"].as_str().unwrap().to_owned();
        format!("{}&permissions={permissions}", path(answer.index()))
    };
    let first = world.get(&path(0)).await;
    assert_eq!(
        summary(&first),
        json!([true, ["app/a", "app/secret/shared"], [], []])
    );

    write("DELETE /v1/kv/app/secret/1").await;
    write("PUT /v1/kv/app/secret/3").await;
    let second = world.get(&next(&first)).await;
    assert_eq!(summary(&second), json!([false, [], [], []]));

    write("DELETE /v1/kv/app/secret/?recurse").await;
    write("PUT /v1/kv/app/secret/4").await;
    let third = world.get(&next(&second)).await;
    assert_eq!(
        summary(&third),
        json!([true, ["app/a"], [], []]),
        "the name of the tree is hidden"
    );

    world.tokens.grant("", all);
    assert_eq!(
        summary(&world.get(&next(&third)).await),
        json!([true, ["app/a", "app/secret/4"], [], []])
    );
    world.stop().await;
}
