//! Tests that glob rules and merged queries require cluster version 7, and survive snapshots.

use std::collections::BTreeMap;

use weft_catalog::acl::GLOB_RULES_MIN_VERSION;
use weft_catalog::prepared_query::TemplateRegexCache;
use weft_catalog::view::{ViewSlice, ViewTopic};
use weft_catalog::{Catalog, version_refusal};
use weft_proto::schema::RecordSchema;
use weft_proto::v1::acl_command::Op;
use weft_proto::v1::outcome::Result::Refusal;
use weft_proto::v1::{self, stamped::Command};

use super::{World, policy};

fn at_version(version: u32) -> World {
    let mut world = World::initialized();
    world.run(Command::ClusterVersion(v1::ClusterVersion { version }));
    world
}

fn glob_policy() -> Command {
    let rule = v1::AclRule {
        resource: v1::AclRuleResource::KeyGlob.into(),
        pattern: "apps/*/secret".into(),
        access: v1::AclRuleAccess::Deny.into(),
        ..v1::AclRule::default()
    };
    Command::Acl(v1::AclCommand {
        op: Some(Op::PolicySet(v1::AclPolicy {
            parsed: vec![rule],
            ..policy("p1", "web")
        })),
        ..v1::AclCommand::default()
    })
}

fn merged_query() -> Command {
    Command::PreparedQuery(v1::PreparedQueryCommand {
        verb: v1::PreparedQueryVerb::Create.into(),
        query: Some(v1::PreparedQuery {
            id: "q1".into(),
            name: "all".into(),
            service: "db".into(),
            merge: Some(v1::QueryMerge {
                datacenters: vec!["elsewhere".into()],
                peers: Vec::new(),
            }),
            ..v1::PreparedQuery::default()
        }),
        judged_name: None,
    })
}

#[test]
fn glob_rules_and_merged_queries_need_version_7_to_be_written_or_restored() {
    let version = GLOB_RULES_MIN_VERSION;
    for command in [glob_policy(), merged_query()] {
        let refusal = version_refusal(version - 1, &command).unwrap();
        assert_eq!(refusal.reason, "upgrade.not_ready");
        assert_eq!(version_refusal(version, &command), None);

        let mut world = at_version(version);
        world.run(command);
        let archive = world.bytes();
        let read = Catalog::read_snapshot(&mut &archive[..]).unwrap();
        assert_eq!(read.state().hash(), world.state().hash());
        let reason = |version| match at_version(version).restore(&archive).result {
            Some(Refusal(refusal)) => refusal.reason,
            _ => String::new(),
        };
        assert_eq!(
            [reason(version - 1), reason(version)],
            ["restore.version", ""]
        );
    }
}

#[test]
fn view_for_older_agent_keeps_sources_of_merged_query() {
    let mut world = at_version(GLOB_RULES_MIN_VERSION);
    world.run(merged_query());
    let mut fields = RecordSchema::own_last_fields();
    fields.extend(BTreeMap::from([
        ("AcmeOrder".to_owned(), 4),
        ("PreparedQuery".to_owned(), 18),
    ]));
    let schema = RecordSchema::of_agent(&fields);
    let topic = ViewTopic::query("all");
    let expressions = TemplateRegexCache::default();
    let (slice, _) =
        ViewSlice::for_schema(world.state(), &topic, &schema, None, &expressions).unwrap();
    let frame = slice.encode_parts().concat();
    assert!(String::from_utf8_lossy(&frame).contains("elsewhere"));
}
