//! Limits on the health checks that a single write may change.
//!
//! Each check in the catalog stores a copy of its node's name and of its service's name and tags. Without a limit, a 1
//! MiB write with many tags and checks could exhaust a server's memory, and would do so again on every restart.
//!
//! The estimate uses the state before the write and ignores writes in flight. The limits are not enforced when a
//! command is applied, because logs written by older versions must replay with the same results.

use std::collections::{BTreeMap, BTreeSet};

use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::v1::{self, CatalogVerb, stamped::Command, txn_op::Op};

/// Maximum number of checks per registration and per instance. Updating a check iterates over all checks of its
/// instance.
const CHECKS_MAX: usize = 1_024;
/// Maximum memory for the names and tags that one write copies to checks.
const COPIED_BYTES_MAX: usize = 16 << 20;

/// The services and checks that a command writes for one instance, or for the node itself.
#[derive(Default)]
struct InstanceWrite<'a> {
    /// All versions of the service in the command. A transaction can write an instance several times.
    services: Vec<&'a v1::Service>,
    checks: Vec<&'a v1::Check>,
}

/// Writes keyed by lowercase node name and instance id. The id is empty for node-level checks.
#[derive(Default)]
struct InstanceWrites<'a>(BTreeMap<(String, String), InstanceWrite<'a>>);

impl<'a> InstanceWrites<'a> {
    fn of(command: &'a Command) -> Self {
        let mut writes = Self::default();
        match command {
            Command::Register(register) => {
                let node = register.node.as_ref().map_or("", |node| &node.name);
                writes.add(node, register.service.as_ref(), &register.checks);
            }
            Command::Txn(txn) => {
                let sets = |verb| matches!(verb, CatalogVerb::Set | CatalogVerb::Cas);
                for op in txn.ops.iter().filter_map(|op| op.op.as_ref()) {
                    match op {
                        Op::Service(op) if sets(op.verb()) => {
                            writes.add(&op.node, op.service.as_ref(), &[])
                        }
                        Op::Check(op) if sets(op.verb()) => {
                            let node = op.check.as_ref().map_or("", |check| &check.node);
                            writes.add(node, None, op.check.as_slice());
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
        writes
    }

    fn add(&mut self, node: &str, service: Option<&'a v1::Service>, checks: &'a [v1::Check]) {
        let key = |id: &str| (node.to_ascii_lowercase(), id.to_ascii_lowercase());
        if let Some(service) = service {
            let write = self.0.entry(key(id_or_name(&service.id, &service.name)));
            write.or_default().services.push(service);
        }
        for check in checks {
            self.0
                .entry(key(&check.service_id))
                .or_default()
                .checks
                .push(check);
        }
    }
}

/// Validates a command before the leader proposes it. The error message describes the exceeded limit and the remedy.
pub(crate) fn check_limits(state: &CatalogState, command: &Command) -> Result<(), String> {
    if let Command::Register(register) = command {
        let count = register.checks.len();
        if count > CHECKS_MAX {
            return Err(format!(
                "the registration has {count} checks; at most {CHECKS_MAX} are allowed: send several requests"
            ));
        }
        // Check the size first, because the node name is copied for each check below.
        let node_bytes = register.node.as_ref().map_or(0, |node| node.name.len());
        check_copied(count * node_bytes)?;
    }
    let trace = ReadTrace::off();
    let mut copied = 0;
    for ((node, id), write) in &InstanceWrites::of(command).0 {
        let known = state.read(&trace).instance_health(node, id).rows;
        let service = known.as_ref().map(|known| &**known.service);
        let checks = known.iter().flat_map(|known| &known.checks);
        let own = checks.filter(|check| !check.service_id.is_empty());
        let stored: Vec<&v1::Check> = own.map(|check| &***check).collect();
        check_count(id, &stored, &write.checks)?;
        let written = write.services.iter().map(|service| copy_bytes(service));
        let service_bytes = written.max().or(service.map(copy_bytes)).unwrap_or(0);
        let differs = |new: &&&v1::Service| {
            service.is_none_or(|old| old.name != new.name || old.tags != new.tags)
        };
        let updated = stored.len() * write.services.iter().filter(differs).count();
        copied += (write.checks.len() + updated) * (node.len() + service_bytes);
    }
    check_copied(copied)
}

/// Enforces the per-instance check limit. An instance that exceeded the limit under an older version can still update
/// its existing checks.
fn check_count(
    instance: &str,
    stored: &[&v1::Check],
    written: &[&v1::Check],
) -> Result<(), String> {
    if stored.len() + written.len() <= CHECKS_MAX {
        return Ok(());
    }
    let ids = stored.iter().chain(written);
    let ids: BTreeSet<String> = ids
        .map(|check| id_or_name(&check.id, &check.name).to_ascii_lowercase())
        .collect();
    if ids.len() > CHECKS_MAX.max(stored.len()) {
        return Err(format!(
            "the instance {instance:?} would have {} checks; at most {CHECKS_MAX} are allowed: deregister some first",
            ids.len()
        ));
    }
    Ok(())
}

fn check_copied(bytes: usize) -> Result<(), String> {
    if bytes > COPIED_BYTES_MAX {
        return Err(format!(
            "each check has a copy of its service's tags and of the names of service and node, which needs {} MiB for this write; at most {} MiB are allowed: use fewer tags or checks",
            bytes.div_ceil(1 << 20),
            COPIED_BYTES_MAX >> 20
        ));
    }
    Ok(())
}

/// Returns the number of bytes that each check copies from its service.
fn copy_bytes(service: &v1::Service) -> usize {
    let tags = service
        .tags
        .iter()
        .map(|tag| size_of::<String>() + tag.len());
    service.name.len() + tags.sum::<usize>()
}

fn id_or_name<'a>(id: &'a str, name: &'a str) -> &'a str {
    if id.is_empty() { name } else { id }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use weft_catalog::Catalog;

    use super::*;
    use crate::fuzz_checks::states::{apply, newest_catalog};

    /// Builds a registration of `web` with the given checks. If `tags` is set, includes the service with that many
    /// 1,000-byte tags.
    fn web(tags: Option<usize>, checks: Range<usize>) -> v1::Register {
        let checks = checks.map(|number| v1::Check {
            node: "N1".into(),
            name: format!("c{number}"),
            service_id: "WEB".into(),
            ..v1::Check::default()
        });
        v1::Register {
            node: Some(v1::Node {
                name: "n1".into(),
                address: "192.0.2.1".into(),
                ..v1::Node::default()
            }),
            service: tags.map(|count| v1::Service {
                name: "web".into(),
                tags: vec!["t".repeat(1_000); count],
                ..v1::Service::default()
            }),
            checks: checks.collect(),
            skip_node_update: false,
        }
    }

    fn catalog_with(register: v1::Register) -> Catalog {
        let mut catalog = newest_catalog();
        apply(&mut catalog, 2, Command::Register(register));
        catalog
    }

    fn refusal(catalog: &Catalog, register: v1::Register) -> String {
        let checked = check_limits(catalog.state(), &Command::Register(register));
        checked.err().unwrap_or_default()
    }

    #[test]
    fn tag_size_is_counted_per_check_regardless_of_write_order() {
        let empty = newest_catalog();
        assert_eq!(refusal(&empty, web(Some(500), 0..30)), "");
        assert!(refusal(&empty, web(Some(500), 0..40)).contains("needs 20 MiB"));
        let with_tags = catalog_with(web(Some(500), 0..0));
        assert!(refusal(&with_tags, web(None, 0..40)).contains("needs 20 MiB"));
        assert_eq!(refusal(&with_tags, web(Some(1), 0..40)), "");
        let with_checks = catalog_with(web(Some(1), 0..40));
        assert!(refusal(&with_checks, web(Some(500), 0..0)).contains("needs 20 MiB"));
        // Nothing is copied if the tags are unchanged.
        let with_both = catalog_with(web(Some(500), 0..40));
        assert_eq!(refusal(&with_both, web(Some(500), 0..1)), "");
    }

    #[test]
    fn limit_applies_to_sum_of_transaction_operations() {
        for (verb, is_accepted) in [(CatalogVerb::Set, false), (CatalogVerb::Delete, true)] {
            let register = web(Some(500), 0..40);
            let service = Op::Service(v1::ServiceOp {
                verb: CatalogVerb::Set.into(),
                node: "n1".into(),
                service: register.service,
            });
            let checks = register.checks.into_iter().map(|check| {
                Op::Check(v1::CheckOp {
                    verb: verb.into(),
                    check: Some(check),
                })
            });
            let ops = std::iter::once(service).chain(checks);
            let ops = ops.map(|op| v1::TxnOp { op: Some(op) }).collect();
            let checked = check_limits(newest_catalog().state(), &Command::Txn(v1::Txn { ops }));
            assert_eq!(checked.is_ok(), is_accepted, "{checked:?}");
        }
    }

    #[test]
    fn instance_over_limit_can_update_but_not_add_checks() {
        let empty = newest_catalog();
        assert_eq!(refusal(&empty, web(Some(1), 0..1_024)), "");
        assert!(refusal(&empty, web(Some(1), 0..1_025)).contains("has 1025 checks"));
        let older = catalog_with(web(Some(1), 0..1_030));
        assert_eq!(refusal(&older, web(None, 1_000..1_030)), "");
        assert!(refusal(&older, web(None, 1_030..1_031)).contains("would have 1031 checks"));
    }
}
