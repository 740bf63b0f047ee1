//! Fuzz checks for the parser of view frames in `weft_catalog`. Agents receive these frames from servers and store them
//! in files.

use std::collections::BTreeSet;

use prost::Message as _;
use weft_catalog::config_entry::Kind;
use weft_catalog::prepared_query::TemplateRegexCache;
use weft_catalog::view::{ViewFrame, ViewTopic};
use weft_catalog::{CatalogState, ReadTrace};

use super::states::{apply_all, newest_catalog};
use super::view_pair::{ViewPair, answers};

/// Maximum number of views checked per input.
const TOPICS_MAX: usize = 64;

/// Checks that, after arbitrary commands, an agent accepts the server's frames, returns the same results as the server,
/// and can persist its views. Also checks that no frame makes an agent panic. The input is a sequence of
/// length-prefixed commands, or one length-prefixed frame.
pub fn views(bytes: &[u8]) {
    follow_commands(bytes);
    if let Ok(frame) = ViewFrame::decode_length_delimited(bytes) {
        read_frame(frame);
    }
}

fn follow_commands(bytes: &[u8]) {
    // Collect the topics in a first pass, so that the agent can subscribe before the rows exist.
    let mut topics = BTreeSet::new();
    apply_all(&mut newest_catalog(), bytes, |catalog| {
        add_topics(catalog.state(), &mut topics);
    });
    let mut catalog = newest_catalog();
    let expressions = TemplateRegexCache::default();
    let mut pairs: Vec<ViewPair> = (topics.into_iter().take(TOPICS_MAX))
        .map(|topic| ViewPair::new(topic, catalog.state(), &expressions))
        .collect();
    apply_all(&mut catalog, bytes, |catalog| {
        let (state, touched) = catalog.publish();
        for pair in &mut pairs {
            pair.look(&state, &touched, &expressions);
            pair.drain();
        }
    });
    for pair in &mut pairs {
        pair.check(catalog.state(), "after the last command");
        let restored = CatalogState::default().with_view_frame(pair.view.view_frame());
        pair.view = restored.expect("a stored view").0;
        pair.check(catalog.state(), "after a restart of the agent");
    }
}

fn read_frame(frame: ViewFrame) {
    // Mark the frame as a non-final part, which skips the fingerprint check, so that arbitrary rows are accepted.
    let part = ViewFrame {
        more: true,
        ..frame
    };
    let Ok((view, _)) = CatalogState::default().with_view_frame(part.clone()) else {
        return;
    };
    let change = ViewFrame {
        whole: false,
        ..part
    };
    let (view, _) = view
        .with_view_frame(change)
        .unwrap_or((view, Default::default()));
    let mut topics = BTreeSet::new();
    add_topics(&view, &mut topics);
    for topic in topics.iter().take(TOPICS_MAX) {
        answers(topic, &view, &ReadTrace::off());
    }
}

/// Adds the topic of every view that would contain rows from `state`.
fn add_topics(state: &CatalogState, topics: &mut BTreeSet<ViewTopic>) {
    let trace = ReadTrace::off();
    let read = state.read(&trace);
    let mut services = Vec::new();
    let mut addresses = Vec::new();
    for node in read.nodes().rows {
        topics.extend([
            ViewTopic::Nodes,
            ViewTopic::Coordinates,
            ViewTopic::node(&node.name),
        ]);
        addresses.push(node.address.as_str());
    }
    for instance in read.all_instances().rows {
        topics.insert(ViewTopic::Services);
        services.push(instance.service.name.clone());
        addresses.push(&instance.service.address);
    }
    services.extend(read.mesh_services().rows);
    for &kind in Kind::ALL {
        for entry in read.config_entries(kind).rows {
            let of_entry = ViewTopic::config_entry(kind, &entry.name);
            topics.extend([
                ViewTopic::Destinations,
                ViewTopic::config_kind(kind),
                of_entry,
            ]);
            services.push(entry.name.clone());
        }
    }
    // Skip the empty name. The API rejects it, and the state uses it to store the last assigned virtual IP.
    for name in services.iter().filter(|name| !name.is_empty()) {
        topics.extend(
            [ViewTopic::service, ViewTopic::connect, ViewTopic::ingress].map(|of| of(name)),
        );
    }
    let addresses = addresses.iter().filter_map(|address| address.parse().ok());
    topics.extend(addresses.map(ViewTopic::Address));
    for query in read.prepared_queries().rows {
        topics.extend([&query.id, &query.name].map(|name| ViewTopic::query(name)));
    }
    for peering in read.peerings().rows {
        let mut imported = BTreeSet::new();
        add_topics(&state.imported(&peering.name), &mut imported);
        let of_peer = imported
            .into_iter()
            .map(|topic| ViewTopic::of_peer(&peering.name, topic));
        // Round-trip through the wire format to drop the topic kinds that peers do not support.
        topics.extend(of_peer.filter_map(|topic| ViewTopic::from_wire(&topic.to_wire())));
        topics.insert(ViewTopic::Peerings);
    }
}
