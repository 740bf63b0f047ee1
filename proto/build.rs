//! Compiles the .proto files without protoc.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use protox::prost_reflect::{DescriptorPool, MessageDescriptor};

/// Messages that use `CompactMap` for their map fields (ADR 44).
const WITH_COMPACT_MAPS: [&str; 2] = ["Node", "Service"];

/// The record types that can appear in views.
const VIEW_RECORD_TYPES: [&str; 8] = [
    "Node",
    "Service",
    "Check",
    "ConfigEntry",
    "PreparedQuery",
    "Coordinate",
    "MeshCa",
    "Peering",
];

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
        "weft/v1/sidecars.proto",
        "weft/v1/views.proto",
    ];
    for file in files {
        println!("cargo:rerun-if-changed=proto/{file}");
    }
    let descriptors = protox::compile(files, ["proto"])?;
    let schema = view_schema(&DescriptorPool::from_file_descriptor_set(
        descriptors.clone(),
    )?)?;
    std::fs::write(
        Path::new(&std::env::var("OUT_DIR")?).join("schema.rs"),
        schema,
    )?;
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

/// Rewrites the generated code so that the map fields of `message` use `CompactMap`. prost has no option for a custom
/// map type.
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

/// Generates the table for `schema.rs`, which lists the record types in views and all their nested messages.
fn view_schema(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let mut waiting: Vec<MessageDescriptor> = Vec::new();
    for name in VIEW_RECORD_TYPES {
        waiting.push(
            pool.get_message_by_name(&format!("weft.v1.{name}"))
                .ok_or(name)?,
        );
    }
    let name_of = |message: &MessageDescriptor| message.full_name().replace("weft.v1.", "");
    let mut rows = BTreeMap::new();
    while let Some(message) = waiting.pop() {
        let mut nested = Vec::new();
        for field in message.fields() {
            if let Some(inner) = field.kind().as_message() {
                nested.push((field.number(), name_of(inner)));
                waiting.push(inner.clone());
            }
        }
        let last_field = message.fields().map(|field| field.number()).max();
        rows.insert(name_of(&message), (last_field.unwrap_or_default(), nested));
    }
    let mut code = "&[".to_owned();
    for (name, (last_field, nested)) in rows {
        write!(
            code,
            "MessageSchema {{ name: {name:?}, last_field: {last_field}, nested: &{nested:?} }},"
        )?;
    }
    Ok(code + "]")
}
