//! Consul commands that weft does not implement, and their alternatives.
//!
//! See Consul docs, "Consul commands (CLI)".

use clap::Command;
use weft_cli::failure::{CliExit, CliFailure};

const ENTERPRISE: &str = "this is a command of Consul Enterprise";

/// An unsupported command: `(full command path, reason, alternative)`.
type MissingCommand = (&'static str, &'static str, &'static str);

const MISSING: &[MissingCommand] = &[
    (
        "exec",
        "weft runs no commands on other machines",
        "use ssh; or run `weft watch -type=event` on the machines and trigger it with `weft event`",
    ),
    (
        "license",
        "weft needs no license",
        "`weft operator usage instances` counts services and their instances",
    ),
    (
        "operator area",
        ENTERPRISE,
        "each datacenter has a single gossip pool: `weft members`",
    ),
    (
        "operator utilization",
        "weft needs no license, and reports no use of it",
        "`weft operator usage instances` counts services and their instances",
    ),
    (
        "partition",
        ENTERPRISE,
        "weft has only the partition \"default\"; see `weft namespace`",
    ),
    (
        "resource",
        "weft does not have Consul's preview of a new resource API",
        "config entries do the same: `weft config`",
    ),
    (
        "snapshot agent",
        "weft has no daemon that saves snapshots",
        "run `weft snapshot save -verify -keep=14 FOLDER` from a timer, with a directory or s3://BUCKET/PREFIX/; the packages include one: `systemctl enable --now weft-snapshot.timer`",
    ),
    (
        "snapshot decode",
        "weft does not export the records of a snapshot",
        "`weft snapshot inspect` shows an archive's statistics, `weft kv export` writes all keys as JSON",
    ),
    (
        "tls cert renew",
        "weft creates a new certificate instead",
        "`weft tls cert create`; agents that joined with a token renew their certificates automatically",
    ),
    (
        "troubleshoot",
        "weft has other commands for troubleshooting",
        "`weft explain call web db` shows why a call fails; `weft check` examines the agent, its servers, certificates and mesh",
    ),
];

/// Returns an explanatory error if `argv` is a Consul command that weft does not implement.
pub(crate) fn missing_command(root: &Command, argv: &[String]) -> Option<CliFailure> {
    let mut command = root;
    let mut path = Vec::new();
    for word in argv.iter().skip(1).filter(|word| !word.starts_with('-')) {
        path.push(word.as_str());
        match command.find_subcommand(word) {
            Some(inner) => command = inner,
            None => break,
        }
    }
    let path = path.join(" ");
    let (_, why, instead) = MISSING.iter().find(|(missing, ..)| *missing == path)?;
    let message = format!("`{path}` is not in weft: {why}");
    Some(CliFailure::new(CliExit::Usage, message).hint(*instead))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_listed_as_missing_are_not_implemented() {
        let root = super::super::built_command();
        for (missing, ..) in MISSING {
            let argv: Vec<String> = ["weft"]
                .into_iter()
                .chain(missing.split(' '))
                .chain(["list", "-x"])
                .map(str::to_owned)
                .collect();
            let failure =
                missing_command(&root, &argv).unwrap_or_else(|| panic!("{missing} is there"));
            assert!(failure.to_string().contains(missing), "{failure}");
        }
        let unknown_command = ["weft", "nonsense"].map(str::to_owned);
        assert!(missing_command(&root, &unknown_command).is_none());
    }

    #[test]
    fn every_consul_command_is_implemented_or_listed_as_missing() {
        let root = super::super::built_command();
        for line in CONSUL.lines() {
            let (parent, children) = line.split_once(':').unwrap_or((line, ""));
            let children = children
                .split_whitespace()
                .map(|child| format!("{parent} {child}"));
            for path in std::iter::once(parent.to_owned()).chain(children) {
                let argv: Vec<String> = format!("consul {path}")
                    .split(' ')
                    .map(str::to_owned)
                    .collect();
                let is_here = path
                    .split(' ')
                    .try_fold(&root, |command, word| command.find_subcommand(word))
                    .is_some();
                assert!(is_here || missing_command(&root, &argv).is_some(), "{path}");
            }
        }
    }

    /// All commands listed in Consul's documentation.
    const CONSUL: &str =
        "acl: auth-method binding-rule bootstrap policy role set-agent-token templated-policy token
agent
catalog: datacenters nodes services
config: delete list read write
connect: ca envoy expose proxy redirect-traffic
connect ca: get-config set-config
debug
event
exec
force-leave
info
intention: check create delete get list match
join
keygen
keyring
kv: delete export get import put
leave
license: get inspect put reset
lock
login
logout
maint
members
monitor
namespace: create delete list read update write
operator: area autopilot raft usage utilization
operator autopilot: get-config set-config state
operator raft: list-peers remove-peer transfer-leader
operator usage: instances
partition: create delete list read write
peering: delete establish exported-services generate-token list read
reload
resource: apply delete list read
rtt
services: deregister export exported-services imported-services register
snapshot: agent decode inspect restore save
tls: ca cert
tls ca: create
tls cert: create renew
troubleshoot: ports proxy upstreams
validate
version
watch";
}
