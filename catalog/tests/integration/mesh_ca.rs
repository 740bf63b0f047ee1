//! Tests for the mesh CA in the replicated state, covering atomic replacement, sealed keys in snapshots, and omission
//! of private keys from views.

use weft_catalog::view::{ViewSlice, ViewTopic};
use weft_catalog::{Catalog, CatalogState, ReadTrace, TableTopic, snapshot};
use weft_proto::ids::LogIndex;
use weft_proto::v1::outcome::Result as Answer;
use weft_proto::v1::{self, stamped::Command};

fn apply(catalog: &mut Catalog, at: u64, command: v1::MeshCaCommand) -> Answer {
    let stamped = v1::Stamped {
        at_millis: 1_000 + at,
        command: Some(Command::MeshCa(command)),
        ..v1::Stamped::default()
    };
    let outcome = catalog.apply(LogIndex(at), &stamped).unwrap();
    outcome.result.unwrap()
}

fn root(id: &str, active: bool) -> v1::MeshRoot {
    v1::MeshRoot {
        id: id.into(),
        certificate: format!("certificate of {id}"),
        active,
        keys: vec![v1::SealedKey {
            public_key: vec![4; 65].into(),
            sealed: format!("sealed key of {id}").into_bytes().into(),
        }],
        ..v1::MeshRoot::default()
    }
}

fn ca(roots: Vec<v1::MeshRoot>, config: &str) -> v1::MeshCa {
    v1::MeshCa {
        trust_domain: "d.consul".into(),
        provider: "consul".into(),
        config_json: config.into(),
        roots,
        ..v1::MeshCa::default()
    }
}

fn set(expect: u64, wanted: v1::MeshCa) -> v1::MeshCaCommand {
    v1::MeshCaCommand {
        expect_modify_index: expect,
        wanted: Some(wanted),
    }
}

fn row(state: &CatalogState) -> v1::MeshCa {
    let trace = ReadTrace::off();
    v1::MeshCa::clone(state.read(&trace).mesh_ca().rows.unwrap())
}

#[test]
fn ca_update_uses_compare_and_set_and_bumps_only_changed_indexes() {
    let mut catalog = Catalog::new();
    let first = ca(vec![root("a", true)], "{}");
    assert_eq!(
        apply(&mut catalog, 1, set(0, first.clone())),
        Answer::Applied(true)
    );
    let made = row(catalog.state());
    assert_eq!(
        (
            made.config_create_index,
            made.roots_modify_index,
            made.modify_index
        ),
        (2, 2, 2)
    );
    assert_eq!(
        apply(&mut catalog, 2, set(0, first.clone())),
        Answer::Applied(false)
    );
    // Sealing the key for another server does not change the roots index or the config index.
    let mut sealed = first.clone();
    sealed.roots[0].keys.push(v1::SealedKey::default());
    assert_eq!(
        apply(&mut catalog, 3, set(2, sealed.clone())),
        Answer::Applied(true)
    );
    let now = row(catalog.state());
    assert_eq!(
        (
            now.config_modify_index,
            now.roots_modify_index,
            now.modify_index
        ),
        (2, 2, 4)
    );
    assert_eq!(now.roots[0].modify_index, 2);
    sealed.config_json = r#"{"LeafCertTTL":"1h"}"#.into();
    assert_eq!(
        apply(&mut catalog, 4, set(4, sealed.clone())),
        Answer::Applied(true)
    );
    let now = row(catalog.state());
    assert_eq!(
        (
            now.config_create_index,
            now.config_modify_index,
            now.roots_modify_index
        ),
        (2, 5, 2)
    );
    sealed.roots[0].active = false;
    sealed.roots.insert(0, root("b", true));
    assert_eq!(
        apply(&mut catalog, 5, set(5, sealed)),
        Answer::Applied(true)
    );
    let now = row(catalog.state());
    assert_eq!(
        (
            now.roots_modify_index,
            now.roots[0].create_index,
            now.roots[1].create_index
        ),
        (6, 6, 2)
    );
    assert_eq!(now.roots[1].modify_index, 6);
    let (_, touched) = catalog.publish();
    assert!(touched.tables().any(|table| table == TableTopic::MeshCa));
}

#[test]
fn invalid_ca_is_rejected() {
    let mut catalog = Catalog::new();
    let two = ca(vec![root("a", true), root("b", true)], "{}");
    let none = ca(vec![root("a", false)], "{}");
    let mut many = ca(vec![root("a", true)], "{}");
    many.roots
        .extend((0..weft_catalog::MESH_ROOTS_MAX).map(|n| root(&n.to_string(), false)));
    for (at, (wanted, reason)) in [
        (two, "ca.incomplete"),
        (none, "ca.incomplete"),
        (many, "ca.too_many"),
    ]
    .into_iter()
    .enumerate()
    {
        let Answer::Refusal(refusal) = apply(&mut catalog, at as u64 + 1, set(0, wanted)) else {
            panic!("not refused");
        };
        assert_eq!(refusal.reason, reason);
    }
    assert!(
        catalog
            .state()
            .read(&ReadTrace::off())
            .mesh_ca()
            .rows
            .is_none()
    );
}

#[test]
fn ca_keys_are_included_in_snapshots_but_not_in_views() {
    let mut catalog = Catalog::new();
    apply(&mut catalog, 1, set(0, ca(vec![root("a", true)], "{}")));
    let mut bytes = Vec::new();
    snapshot::write(catalog.state(), &mut bytes).unwrap();
    let again = Catalog::read_snapshot(&mut &bytes[..]).unwrap();
    assert_eq!(row(again.state()), row(catalog.state()));
    assert_eq!(again.state().hash(), catalog.state().hash());

    let expressions = weft_catalog::prepared_query::TemplateRegexCache::default();
    let (slice, _) =
        ViewSlice::of(catalog.state(), &ViewTopic::MeshCa, None, &expressions).unwrap();
    let parts = slice.encode_parts();
    assert!(
        parts
            .iter()
            .all(|part| !part.windows(6).any(|window| window == b"sealed"))
    );
    let mut view = CatalogState::default();
    for part in parts {
        let frame = prost::Message::decode(part).unwrap();
        view = view.with_view_frame(frame).unwrap().0;
    }
    let seen = row(&view);
    assert!(seen.roots[0].keys.is_empty());
    assert_eq!(seen.roots[0].certificate, "certificate of a");
    assert_eq!(view.view_fingerprint(), slice.fingerprint());
    // Sealing the key again does not change views.
    let mut sealed = ca(vec![root("a", true)], "{}");
    sealed.roots[0].keys.push(v1::SealedKey::default());
    apply(&mut catalog, 2, set(2, sealed));
    let (later, _) = ViewSlice::of(
        catalog.state(),
        &ViewTopic::MeshCa,
        Some(&slice),
        &expressions,
    )
    .unwrap();
    assert!(later.change_from(&slice).is_none());
    assert_eq!(
        ViewTopic::from_wire(&ViewTopic::MeshCa.to_wire()),
        Some(ViewTopic::MeshCa)
    );
}

#[test]
fn ca_view_omits_fields_unknown_to_older_agent() {
    use weft_proto::schema::RecordSchema;

    let mut catalog = Catalog::new();
    let wanted = v1::MeshCa {
        recovery_key: "fingerprint".into(),
        ..ca(vec![root("a", true)], "{}")
    };
    apply(&mut catalog, 1, set(0, wanted));
    for (last_fields, expected) in [
        ([].into(), ""),
        (RecordSchema::own_last_fields(), "fingerprint"),
    ] {
        let schema = RecordSchema::of_agent(&last_fields);
        let expressions = Default::default();
        let (slice, _) = ViewSlice::for_schema(
            catalog.state(),
            &ViewTopic::MeshCa,
            &schema,
            None,
            &expressions,
        )
        .unwrap();
        let frame = prost::Message::decode(slice.encode_parts().remove(0)).unwrap();
        let (view, _) = CatalogState::default().with_view_frame(frame).unwrap();
        assert_eq!(row(&view).recovery_key, expected);
        assert_eq!(view.view_fingerprint(), slice.fingerprint());
    }
}
