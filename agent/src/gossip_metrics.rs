//! Exports the gossip pool's metrics. This module defines the metric names, and the gossip crate records the values.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use weft_gossip::{Gossip, GossipMetrics};
use weft_proto::duration_histogram::DurationHistogram;

/// Registers the gossip metrics, which are read on every scrape.
pub(crate) fn register(registry: &mut Registry, gossip: Arc<Gossip>) {
    registry.register_collector(Box::new(GossipCollector(gossip)));
}

/// Registers the member count metric for the WAN gossip pool.
pub(crate) fn register_wan(registry: &mut Registry, pool: Arc<Gossip>) {
    registry.register_collector(Box::new(WanPoolCollector(pool)));
}

#[derive(Debug)]
struct WanPoolCollector(Arc<Gossip>);

impl Collector for WanPoolCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let name = "weft_gossip_wan_members";
        let help = "Servers in the WAN gossip pool, by status";
        let metrics = self.0.metrics();
        let gauge = |value: u64| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        let mut family = encoder.encode_descriptor(name, help, None, gauge(0).metric_type())?;
        for (status, getter) in MEMBERS {
            gauge(getter(metrics)).encode(family.encode_family(&[("status", *status)])?)?;
        }
        Ok(())
    }
}

#[derive(Debug)]
struct GossipCollector(Arc<Gossip>);

type GossipCounter = (&'static str, &'static str, fn(&GossipMetrics) -> u64);

const COUNTERS: &[GossipCounter] = &[
    ("weft_gossip_packets_sent", "Datagrams sent", |m| {
        m.packets_sent.get()
    }),
    ("weft_gossip_sent_bytes", "Bytes in datagrams sent", |m| {
        m.bytes_sent.get()
    }),
    ("weft_gossip_packets_received", "Datagrams received", |m| {
        m.packets_received.get()
    }),
    (
        "weft_gossip_received_bytes",
        "Bytes in datagrams received",
        |m| m.bytes_received.get(),
    ),
    (
        "weft_gossip_foreign_cluster",
        "State exchanges with members of another cluster that were refused",
        |m| m.foreign_cluster.get(),
    ),
    (
        "weft_gossip_tcp_only_probes",
        "Probes that a member answered over TCP, but not over UDP",
        |m| m.tcp_only_probes.get(),
    ),
    (
        "weft_gossip_send_failures",
        "Datagrams the system refused to send",
        |m| m.send_failures.get(),
    ),
    (
        "weft_gossip_decrypt_failures",
        "Frames dropped because no key of this agent decrypts them",
        |m| m.decrypt_failures.get(),
    ),
    (
        "weft_gossip_clear_refused",
        "Frames dropped because they were not encrypted, although a key is required",
        |m| m.clear_refused.get(),
    ),
    (
        "weft_gossip_sealed_refused",
        "Frames dropped because they were encrypted, although this agent has no key",
        |m| m.sealed_refused.get(),
    ),
    (
        "weft_gossip_stream_sent_bytes",
        "Bytes sent over TCP",
        |m| m.stream_bytes_sent.get(),
    ),
    (
        "weft_gossip_stream_received_bytes",
        "Bytes received over TCP",
        |m| m.stream_bytes_received.get(),
    ),
    (
        "weft_gossip_streams_accepted",
        "TCP connections accepted",
        |m| m.streams_accepted.get(),
    ),
    (
        "weft_gossip_streams_opened",
        "TCP connections opened to exchange full states",
        |m| m.streams_opened.get(),
    ),
    (
        "weft_gossip_slow_probes",
        "Probes sent at a longer interval because of the health score",
        |m| m.slow_probes.get(),
    ),
    (
        "weft_gossip_half_open",
        "TCP connections closed because nothing came over them",
        |m| m.half_open.get(),
    ),
    (
        "weft_gossip_late_turns",
        "Times this agent was paused or short of CPU time",
        |m| m.late_turns.get(),
    ),
    (
        "weft_gossip_foreign",
        "Frames of another datacenter dropped",
        |m| m.foreign_datacenter.get(),
    ),
    (
        "weft_gossip_malformed",
        "Frames that could not be decoded",
        |m| m.malformed.get(),
    ),
    (
        "weft_gossip_members_refused",
        "New members refused because the table is full",
        |m| m.members_refused.get(),
    ),
    (
        "weft_gossip_syncs",
        "Exchanges of full states that succeeded",
        |m| m.syncs.get(),
    ),
    (
        "weft_gossip_sync_failures",
        "Exchanges of full states that failed",
        |m| m.sync_failures.get(),
    ),
    (
        "weft_gossip_syncs_refused",
        "Exchanges of full states refused because too many were open",
        |m| m.sync_refused.get(),
    ),
    (
        "weft_gossip_name_conflicts",
        "Times two live nodes claimed one name",
        |m| m.name_conflicts.get(),
    ),
    (
        "weft_gossip_events_fired",
        "User events fired by this agent",
        |m| m.events_fired.get(),
    ),
    (
        "weft_gossip_events_refused",
        "User events of this agent refused: too large, or too many at a time",
        |m| m.events_refused.get(),
    ),
    (
        "weft_gossip_events_heard",
        "User events received for the first time",
        |m| m.events_received.get(),
    ),
    (
        "weft_gossip_events_late",
        "User events dropped because they were too old to detect duplicates",
        |m| m.events_late.get(),
    ),
    (
        "weft_gossip_events_missed",
        "User events lost because this agent was too slow",
        |m| m.events_missed.get(),
    ),
    (
        "weft_gossip_coordinate_updates",
        "Probes that moved this node's network coordinate",
        |m| m.coordinate_updates.get(),
    ),
    (
        "weft_gossip_coordinate_refused",
        "Implausible round-trip times or coordinates of other members",
        |m| m.coordinate_refused.get(),
    ),
    (
        "weft_gossip_coordinate_resets",
        "Times this node's network coordinate was reset",
        |m| m.coordinate_resets.get(),
    ),
];

type GossipTimer = (
    &'static str,
    &'static str,
    fn(&GossipMetrics) -> &DurationHistogram,
);

const TIMERS: &[GossipTimer] = &[
    (
        "weft_gossip_probe_duration_seconds",
        "Time from a probe to its answer, or to the next probe without one",
        |m| m.probe_durations.as_ref(),
    ),
    (
        "weft_gossip_send_duration_seconds",
        "Time to send the datagrams of one gossip round",
        |m| &m.send_durations,
    ),
    (
        "weft_gossip_sync_duration_seconds",
        "Duration of full state exchanges started by this agent",
        |m| &m.sync_durations,
    ),
    (
        "weft_gossip_save_duration_seconds",
        "Time to write the file of known addresses",
        |m| &m.save_durations,
    ),
];

/// A labelled counter: the metric name, help text, label name, and a getter for each label value.
type LabelledGossipCounter = (
    &'static str,
    &'static str,
    &'static str,
    &'static [(&'static str, fn(&GossipMetrics) -> u64)],
);

const LABELLED: &[LabelledGossipCounter] = &[
    (
        "weft_gossip_member_events",
        "Changes of members, by event",
        "event",
        &[
            ("joined", |m| m.joins.get()),
            ("updated", |m| m.updates.get()),
            ("failed", |m| m.failures.get()),
            ("left", |m| m.leaves.get()),
            ("flapped", |m| m.flaps.get()),
        ],
    ),
    (
        "weft_gossip_state_changes",
        "State changes of other members, by new state",
        "state",
        &[
            ("alive", |m| m.found_alive.get()),
            ("suspect", |m| m.found_suspect.get()),
            ("dead", |m| m.found_dead.get()),
        ],
    ),
];

/// A member status and a getter for the number of members with that status.
type MemberStatusGauge = (&'static str, fn(&GossipMetrics) -> u64);

const MEMBERS: &[MemberStatusGauge] = &[
    ("alive", |m| m.members_alive.get()),
    ("leaving", |m| m.members_leaving.get()),
    ("left", |m| m.members_left.get()),
    ("failed", |m| m.members_failed.get()),
];

impl Collector for GossipCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let metrics = self.0.metrics();
        for (name, help, getter) in COUNTERS {
            let value = ConstCounter::new(getter(metrics));
            value.encode(encoder.encode_descriptor(name, help, None, value.metric_type())?)?;
        }
        for (name, help, label, getters) in LABELLED {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (value, getter) in *getters {
                let labels = [(*label, *value)];
                ConstCounter::new(getter(metrics)).encode(family.encode_family(&labels)?)?;
            }
        }
        for (name, help, durations) in TIMERS {
            let durations = durations(metrics);
            let buckets = durations.buckets();
            let count = buckets.iter().map(|(_, count)| count).sum();
            encoder
                .encode_descriptor(name, help, None, MetricType::Histogram)?
                .encode_histogram::<NoLabelSet>(durations.total_seconds(), count, &buckets, None)?;
        }
        let gauge = |value: u64| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        let waiting = gauge(metrics.notices_waiting.get());
        waiting.encode(encoder.encode_descriptor(
            "weft_gossip_notices_waiting",
            "Tags, leave intents and user events that wait to be sent",
            None,
            waiting.metric_type(),
        )?)?;
        for (name, help, value) in [
            (
                "weft_gossip_health_score",
                "Local health score: 0 is healthy, 8 is the worst",
                metrics.health_score.get(),
            ),
            (
                "weft_gossip_suspects",
                "Members suspected to have failed",
                metrics.suspects.get(),
            ),
        ] {
            let value = gauge(value);
            value.encode(encoder.encode_descriptor(name, help, None, value.metric_type())?)?;
        }
        let skew = ConstGauge::new(metrics.clock_skew_millis.get() as f64 / 1_000.0);
        skew.encode(encoder.encode_descriptor(
            "weft_gossip_clock_skew_seconds",
            "Largest proven difference between this agent's clock and another member's",
            None,
            skew.metric_type(),
        )?)?;
        let kind = gauge(0).metric_type();
        let mut family = encoder.encode_descriptor(
            "weft_gossip_members",
            "Members of the pool, by status",
            None,
            kind,
        )?;
        for (status, getter) in MEMBERS {
            gauge(getter(metrics)).encode(family.encode_family(&[("status", *status)])?)?;
        }
        Ok(())
    }
}
