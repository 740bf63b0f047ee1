//! Server cluster tests: replication, membership, faults and backups.

mod chaos;
mod cluster_ca;
mod coordinates;
mod copied_data;
mod crashes;
mod cut_off;
mod deadlines;
mod disk_full;
mod events;
mod formats;
mod garbage;
mod gossip;
mod handshakes;
mod index_resets;
mod joining;
mod locks;
mod machines;
mod membership;
mod offline_upgrade;
mod outages;
mod recover;
mod replication;
mod sessions;
mod snapshots;
mod tls;
mod wrong_clocks;
