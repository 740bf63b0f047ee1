//! Tests that reads on a view return the same results as on the full state, after random commands and when a slow agent
//! skips frames. Failures print the seed.

use crate::commands::{CommandRng, stamped};
use crate::corpora::view_pair::{ViewPair, answers};
use prost::Message as _;
use weft_catalog::acl::secret_hash;
use weft_catalog::config_entry::Kind;
use weft_catalog::prepared_query::TemplateRegexCache;
use weft_catalog::view::{ViewError, ViewFrame, ViewTopic};
use weft_catalog::{
    CLUSTER_VERSION_MAX, Catalog, CatalogState, ReadTrace, SnapshotRecord, snapshot,
};
use weft_proto::ids::LogIndex;
use weft_proto::v1::{self, stamped::Command};

fn topics() -> Vec<ViewTopic> {
    let mut topics = vec![
        ViewTopic::Services,
        ViewTopic::Nodes,
        ViewTopic::Coordinates,
        ViewTopic::Destinations,
        ViewTopic::Address([10, 0, 0, 1].into()),
        ViewTopic::Address([10, 0, 0, 9].into()),
    ];
    for name in ["Web", "db", "nothing"] {
        topics.push(ViewTopic::service(name));
        topics.push(ViewTopic::connect(name));
        topics.push(ViewTopic::ingress(name));
        topics.push(ViewTopic::config_entry(Kind::ServiceDefaults, name));
    }
    for kind in [Kind::ServiceDefaults, Kind::TerminatingGateway] {
        topics.push(ViewTopic::config_kind(kind));
    }
    for node in ["n1", "N2", "n3", "n4"] {
        topics.push(ViewTopic::node(node));
    }
    for query in ["a", "AB", "q1", "abc"] {
        topics.push(ViewTopic::query(query));
    }
    topics
}

fn pairs(
    topics: &[ViewTopic],
    state: &CatalogState,
    expressions: &TemplateRegexCache,
) -> Vec<ViewPair> {
    let topics = topics.iter().cloned();
    topics
        .map(|topic| ViewPair::new(topic, state, expressions))
        .collect()
}

/// Returns a command that enables the latest cluster version for index 1, and a random command for later indexes.
fn command(rng: &mut CommandRng, index: u64) -> v1::Stamped {
    if index > 1 {
        return stamped(rng, index);
    }
    let version = v1::ClusterVersion {
        version: CLUSTER_VERSION_MAX,
    };
    v1::Stamped {
        command: Some(Command::ClusterVersion(version)),
        ..v1::Stamped::default()
    }
}

#[test]
fn view_reads_match_full_state() {
    let mut skipped = 0;
    let mut deltas = 0;
    for seed in 1..=25_u64 {
        let mut rng = CommandRng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let expressions = TemplateRegexCache::default();
        let mut catalog = Catalog::new();
        let mut pairs = pairs(&topics(), catalog.state(), &expressions);
        for index in 1..=150 {
            catalog
                .apply(LogIndex(index), &command(&mut rng, index))
                .unwrap();
            // Sometimes several commands are published together.
            if rng.roll(4) == 0 {
                continue;
            }
            let (state, touched) = catalog.publish();
            for pair in &mut pairs {
                pair.look(&state, &touched, &expressions);
                match rng.roll(8) {
                    // Simulate a slow agent, which receives the queued changes in a later round.
                    0 | 1 => continue,
                    // Simulate an agent that fell behind and receives a full view instead of the queued changes.
                    2 => {
                        skipped += pair.queued.len();
                        pair.reset();
                    }
                    // Simulate an agent that restarts and resumes from its persisted view.
                    3 => {
                        pair.drain();
                        let kept = pair.view.view_frame().encode_to_vec();
                        let frame = ViewFrame::decode(&kept[..]).unwrap();
                        pair.view = CatalogState::default().with_view_frame(frame).unwrap().0;
                    }
                    _ => {
                        deltas += pair.queued.len();
                        pair.drain();
                    }
                }
                pair.check(&state, &format!("seed {seed} at {index}"));
            }
        }
    }
    assert!(skipped > 100 && deltas > 1_000, "{skipped} {deltas}");
}

#[test]
fn view_update_wakes_watchers_of_changed_data() {
    let mut woken = 0;
    for seed in 1..=15_u64 {
        let mut rng = CommandRng(seed.wrapping_mul(0x0005_deec_e66d));
        let expressions = TemplateRegexCache::default();
        let mut catalog = Catalog::new();
        let mut pairs = pairs(&topics(), catalog.state(), &expressions);
        for index in 1..=120 {
            catalog
                .apply(LogIndex(index), &command(&mut rng, index))
                .unwrap();
            let (state, touched) = catalog.publish();
            for pair in &mut pairs {
                pair.look(&state, &touched, &expressions);
                for frame in std::mem::take(&mut pair.queued) {
                    let trace = ReadTrace::on();
                    let before = answers(&pair.topic, &pair.view, &trace);
                    let read = trace.into_topics();
                    let (view, touched) = pair.view.with_view_frame(frame).unwrap();
                    let after = answers(&pair.topic, &view, &ReadTrace::off());
                    for (was, is) in before.iter().zip(&after) {
                        if was.rows != is.rows && was.index.is_some() {
                            woken += 1;
                            assert!(is.index > was.index, "seed {seed}: {:?}", pair.topic);
                            assert!(
                                read.iter().any(|topic| touched.touches(topic)),
                                "seed {seed} at {index}: {:?} changed, nobody woke",
                                pair.topic
                            );
                        }
                    }
                    pair.view = view;
                }
            }
        }
    }
    assert!(woken > 500, "{woken}");
}

#[test]
fn peer_view_reads_match_imported_state() {
    let of_peer = [
        ViewTopic::service("web"),
        ViewTopic::service("DB"),
        ViewTopic::connect("web"),
        ViewTopic::Services,
        ViewTopic::node("n1"),
        ViewTopic::config_entry(Kind::ServiceDefaults, "web"),
        ViewTopic::config_kind(Kind::ServiceDefaults),
    ];
    let mut topics = vec![ViewTopic::Peerings, ViewTopic::service("web")];
    topics.extend(of_peer.map(|topic| ViewTopic::of_peer("East", topic)));
    let mut changes = 0;
    for seed in 1..=15_u64 {
        let mut rng = CommandRng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let expressions = TemplateRegexCache::default();
        let mut catalog = Catalog::new();
        let mut pairs = pairs(&topics, catalog.state(), &expressions);
        for index in 1..=150 {
            let command = crate::commands::stamped_with_peering(&mut rng, index);
            catalog.apply(LogIndex(index), &command).unwrap();
            let (state, touched) = catalog.publish();
            for pair in &mut pairs {
                pair.look(&state, &touched, &expressions);
                changes += pair.queued.len();
                pair.drain();
                pair.check(&state, &format!("seed {seed} at {index}"));
            }
        }
        let mut bytes = Vec::new();
        snapshot::write(catalog.state(), &mut bytes).unwrap();
        let restored = Catalog::read_snapshot(&mut &bytes[..]).unwrap();
        assert_eq!(restored.state().hash(), catalog.state().hash());
        for pair in &pairs {
            pair.check(restored.state(), &format!("seed {seed}, restored"));
        }
    }
    assert!(changes > 500, "{changes}");
    for topic in topics {
        assert_eq!(ViewTopic::from_wire(&topic.to_wire()), Some(topic));
    }
    let nested = ViewTopic::of_peer("east", ViewTopic::of_peer("west", ViewTopic::Services));
    assert_eq!(ViewTopic::from_wire(&nested.to_wire()), None);
}

#[test]
fn mismatched_or_unreadable_frame_is_rejected() {
    let mut catalog = Catalog::new();
    let mut rng = CommandRng(7);
    let expressions = TemplateRegexCache::default();
    let mut pair = ViewPair::new(ViewTopic::Nodes, catalog.state(), &expressions);
    for index in 1.. {
        catalog
            .apply(LogIndex(index), &stamped(&mut rng, index))
            .unwrap();
        let (state, touched) = catalog.publish();
        pair.look(&state, &touched, &expressions);
        if pair.queued.len() == 3 {
            break;
        }
    }
    let second = pair.queued[1].clone();
    assert_eq!(
        pair.view.with_view_frame(second).unwrap_err(),
        ViewError::Base
    );
    let mut torn = pair.queued[0].clone();
    torn.rows.clear();
    torn.gone.clear();
    assert_eq!(
        pair.view.with_view_frame(torn).unwrap_err(),
        ViewError::Fingerprint
    );
    let mut newer = pair.queued[0].clone();
    newer
        .rows
        .push(weft_catalog::record::RecordMessage { record: None });
    let refused = pair.view.with_view_frame(newer).unwrap_err();
    assert!(matches!(refused, ViewError::Row(_)));
}

#[test]
fn large_view_is_split_into_parts_and_topics_round_trip() {
    let mut catalog = Catalog::new();
    for index in 1..=400 {
        let command = crate::commands::big_node(index);
        catalog.apply(LogIndex(index), &command).unwrap();
    }
    let expressions = TemplateRegexCache::default();
    let pair = ViewPair::new(ViewTopic::Nodes, catalog.state(), &expressions);
    assert!(pair.slice.encode_parts().len() > 1);
    pair.check(catalog.state(), "in parts");
    for topic in topics() {
        assert_eq!(ViewTopic::from_wire(&topic.to_wire()), Some(topic));
    }
    let mut long = ViewTopic::Nodes.to_wire();
    long.name = "n".repeat(2_000);
    assert_eq!(ViewTopic::from_wire(&long), None);
}

/// Builds a catalog with the prepared query `geo`, which runs with `token`. Pass an empty string for a query without a
/// token.
fn catalog_with_query(token: &str) -> Catalog {
    let mut catalog = Catalog::new();
    let create = v1::PreparedQueryCommand {
        verb: v1::PreparedQueryVerb::Create.into(),
        query: Some(v1::PreparedQuery {
            id: "q1".into(),
            name: "geo".into(),
            service: "db".into(),
            token: token.into(),
            ..v1::PreparedQuery::default()
        }),
        judged_name: None,
    };
    let stamped = v1::Stamped {
        command: Some(Command::PreparedQuery(create)),
        ..v1::Stamped::default()
    };
    catalog.apply(LogIndex(1), &stamped).unwrap();
    catalog
}

fn view_of_query(catalog: &Catalog) -> ViewPair {
    let expressions = TemplateRegexCache::default();
    ViewPair::new(ViewTopic::query("geo"), catalog.state(), &expressions)
}

fn token_hash(state: &CatalogState) -> Option<[u8; 32]> {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    reader.query_token_hash(reader.find_prepared_query("geo").unwrap())
}

#[test]
fn view_contains_query_token_hash_instead_of_secret() {
    let hash = "9f".repeat(32);
    // A secret that looks like a hash must not grant the permissions of the token with that hash.
    for token in ["s3cret", &format!("sha256:{hash}")] {
        let catalog = catalog_with_query(token);
        let pair = view_of_query(&catalog);
        let has_secret = |part: &[u8]| {
            let mut texts = part.windows(token.len());
            texts.any(|text| text == token.as_bytes())
        };
        let parts = pair.slice.encode_parts();
        assert!(!parts.iter().any(|part| has_secret(part)));
        for state in [&pair.view, catalog.state()] {
            assert_eq!(token_hash(state), Some(secret_hash(token)), "{token}");
        }
    }
}

#[test]
fn query_without_token_is_sent_unchanged() {
    let catalog = catalog_with_query("");
    let pair = view_of_query(&catalog);
    pair.check(catalog.state(), "without a token");
    assert_eq!(token_hash(&pair.view), None);
    let trace = ReadTrace::off();
    let stored = catalog.state().read(&trace).find_prepared_query("geo");
    let sent = pair.view.view_frame().rows.remove(0).record;
    let expected =
        stored.map(|query| SnapshotRecord::PreparedQuery(v1::PreparedQuery::clone(query)));
    assert_eq!(sent, expected);
}

#[test]
fn legacy_view_with_plain_secret_loads_but_has_stale_fingerprint() {
    let pair = view_of_query(&catalog_with_query("s3cret"));
    let mut older = pair.view.view_frame();
    for row in &mut older.rows {
        if let Some(SnapshotRecord::PreparedQuery(query)) = &mut row.record {
            query.token = "s3cret".into();
        }
    }
    // Set `more` to skip the fingerprint check, which only runs on the last part.
    older.more = true;
    let older = CatalogState::default().with_view_frame(older).unwrap().0;
    let stored = older.view_frame();
    let opened = CatalogState::default().with_view_frame(stored).unwrap().0;
    assert_eq!(token_hash(&opened), Some(secret_hash("s3cret")));
    // The fingerprints differ, which causes the server to resend the view.
    assert_ne!(opened.view_fingerprint(), pair.slice.fingerprint());
}
