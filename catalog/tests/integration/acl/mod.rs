//! Tests for ACL tokens, policies, roles, auth methods and binding rules in the replicated state.

mod commands;
mod globs;
mod resolution;
mod snapshots;

use sha2::{Digest, Sha256};
use weft_catalog::acl::{identity, secret_hash};
use weft_catalog::{Catalog, CatalogState, ReadTrace, snapshot};
use weft_proto::v1::acl_command::Op;
use weft_proto::v1::outcome::Result::Refusal;
use weft_proto::v1::{self, stamped::Command};

const HOUR: u64 = 3_600_000;

struct World {
    catalog: Catalog,
    now: u64,
}

impl World {
    fn new() -> Self {
        Self {
            catalog: Catalog::new(),
            now: HOUR,
        }
    }

    /// Creates a cluster in which the built-in ACL rows already exist.
    fn initialized() -> Self {
        let mut world = Self::new();
        assert_eq!(world.initialize(vec![]), "ok");
        world
    }

    fn run(&mut self, command: Command) -> v1::Outcome {
        self.catalog.apply_next(self.now, command)
    }

    /// Applies an ACL operation. Returns `ok`, or the reason ID and message if the operation is rejected.
    fn apply(&mut self, op: Op, update: bool) -> String {
        let command = v1::AclCommand {
            secret: Default::default(),
            op: Some(op),
            update,
        };
        match self.run(Command::Acl(command)).result {
            Some(Refusal(refusal)) => format!("{}: {}", refusal.reason, refusal.message),
            _ => "ok".into(),
        }
    }

    fn create(&mut self, op: Op) -> String {
        self.apply(op, false)
    }

    fn update(&mut self, op: Op) -> String {
        self.apply(op, true)
    }

    fn initialize(&mut self, tokens: Vec<v1::AclToken>) -> String {
        self.create(Op::Initialize(v1::AclInitialize { tokens }))
    }

    fn bootstrap(&mut self, name: &str, reset_index: u64) -> String {
        self.create(Op::Bootstrap(v1::AclBootstrap {
            token: Some(token(name)),
            reset_index,
        }))
    }

    fn delete_tokens(&mut self, names: &[&str], expired: bool) -> String {
        self.create(Op::TokensDelete(v1::AclTokensDelete {
            accessor_ids: names.iter().map(|name| (*name).into()).collect(),
            expired,
        }))
    }

    fn state(&self) -> &CatalogState {
        self.catalog.state()
    }

    fn token(&self, accessor_id: &str) -> Option<v1::AclToken> {
        let trace = ReadTrace::off();
        let row = self.state().read(&trace).acl_token(accessor_id).rows;
        row.map(|row| v1::AclToken::clone(row))
    }

    fn tokens(&self) -> Vec<String> {
        let trace = ReadTrace::off();
        let rows = self.state().read(&trace).acl_tokens().rows;
        rows.iter().map(|row| row.accessor_id.clone()).collect()
    }

    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        snapshot::write(self.state(), &mut bytes).unwrap();
        bytes
    }

    fn restore(&mut self, archive: &[u8]) -> v1::Outcome {
        let restore_id = "r".to_owned();
        self.run(Command::RestoreBegin(v1::RestoreBegin {
            restore_id: restore_id.clone(),
            size_bytes: archive.len() as u64,
            sha256: hex::encode(Sha256::digest(archive)),
        }));
        self.run(Command::RestoreChunk(v1::RestoreChunk {
            restore_id: restore_id.clone(),
            offset: 0,
            data: archive.to_vec().into(),
        }));
        self.run(Command::RestoreCommit(v1::RestoreCommit {
            restore_id,
            ..Default::default()
        }))
    }

    fn raise_version(&mut self) {
        self.run(Command::ClusterVersion(v1::ClusterVersion { version: 3 }));
    }
}

/// Builds a token with the accessor ID `name` and the secret `secret of NAME`.
fn token(name: &str) -> v1::AclToken {
    v1::AclToken {
        accessor_id: name.into(),
        secret_hash: hash(name),
        ..v1::AclToken::default()
    }
}

fn hash(name: &str) -> bytes::Bytes {
    secret_hash(&format!("secret of {name}")).to_vec().into()
}

/// Builds a policy that grants write access to one service.
fn policy(id: &str, name: &str) -> v1::AclPolicy {
    let parsed = identity::service_rules(name)[..1].to_vec();
    v1::AclPolicy {
        id: id.into(),
        name: name.into(),
        rules: identity::rules_text(&parsed),
        parsed,
        ..v1::AclPolicy::default()
    }
}

fn role(id: &str, name: &str, policies: &[&str]) -> v1::AclRole {
    v1::AclRole {
        id: id.into(),
        name: name.into(),
        policy_ids: policies.iter().map(|id| (*id).into()).collect(),
        ..v1::AclRole::default()
    }
}

fn method(name: &str, kind: &str) -> v1::AclAuthMethod {
    v1::AclAuthMethod {
        name: name.into(),
        r#type: kind.into(),
        ..v1::AclAuthMethod::default()
    }
}

fn binding_rule(id: &str, method: &str) -> v1::AclBindingRule {
    v1::AclBindingRule {
        id: id.into(),
        auth_method: method.into(),
        bind_vars: [("Name".to_owned(), "web".to_owned())].into(),
        ..v1::AclBindingRule::default()
    }
}

fn with_policies(token: v1::AclToken, ids: &[&str]) -> v1::AclToken {
    v1::AclToken {
        policy_ids: ids.iter().map(|id| (*id).into()).collect(),
        ..token
    }
}
