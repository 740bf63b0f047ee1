use serde_json::json;

use super::*;
use crate::plan::ObjectReference;

#[test]
fn metadata_in_any_spelling_is_kept_beside_the_mark() {
    for spelling in ["meta", "Meta", "META", "me_ta"] {
        let entry =
            json!({"Kind": "mesh", spelling: {"weft-mode": "audit", CLUSTER_META: "other"}});
        let wanted = WantedEntry {
            origin: ObjectReference::new("Mesh", &Default::default()),
            entry,
            takes_over: false,
        };
        let stored = ParsedConfigEntry::parse(&marked("mesh", &wanted, "k", "1").unwrap()).unwrap();
        assert_eq!(stored.body.meta()[CLUSTER_META], "k");
        assert_eq!(stored.body.meta()["weft-mode"], "audit");
    }
}
