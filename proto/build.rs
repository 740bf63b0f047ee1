//! Compiles the .proto files without protoc.

use std::error::Error;
use std::path::Path;

/// Messages whose maps are of the type `CompactMap` (ADR 44).
const WITH_COMPACT_MAPS: [&str; 2] = ["Node", "Service"];

fn main() -> Result<(), Box<dyn Error>> {
    let files = [
        "weft/v1/types.proto",
        "weft/v1/command.proto",
        "weft/v1/observations.proto",
        "weft/v1/peering.proto",
        "weft/v1/rpc.proto",
        "weft/v1/agents.proto",
        "weft/v1/join.proto",
        "weft/v1/replication.proto",
        "weft/v1/views.proto",
    ];
    for file in files {
        println!("cargo:rerun-if-changed=proto/{file}");
    }
    let descriptors = protox::compile(files, ["proto"])?;
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .compile_fds(descriptors)?;
    let generated = Path::new(&std::env::var("OUT_DIR")?).join("weft.v1.rs");
    let mut code = std::fs::read_to_string(&generated)?;
    for message in WITH_COMPACT_MAPS {
        code = with_compact_maps(&code, message)
            .ok_or(format!("no maps found in the code of {message}"))?;
    }
    Ok(std::fs::write(generated, code)?)
}

/// Changes the maps of one message in the generated code, because prost has no setting for their type.
fn with_compact_maps(code: &str, message: &str) -> Option<String> {
    let head = format!("\npub struct {message} {{");
    let (before, rest) = code.split_once(&head)?;
    let (fields, after) = rest.split_once("\n}")?;
    let tree = "::prost::alloc::collections::BTreeMap<";
    let (start, maps) = fields.split_once(tree)?;
    let mut fields = start.to_owned();
    for map in maps.split(tree) {
        let (_key_type, rest) = map.split_once(',')?;
        fields.extend(["crate::compact_map::CompactMap<", rest]);
    }
    let attributes = r#"
#[derive(Debug)]
#[prost(skip_debug)]
#[prost(prost_path = "crate::compact_map::protobuf")]"#;
    Some(format!("{before}{attributes}{head}{fields}\n}}{after}"))
}
