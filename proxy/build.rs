//! Compiles the protobuf messages exchanged between the agent and the proxy process, without requiring `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto/control.proto");
    let descriptors = protox::compile(["control.proto"], ["proto", "../proto/proto"])?;
    prost_build::Config::new()
        .extern_path(".weft.v1", "::weft_proto::v1")
        .btree_map(["."])
        .type_attribute(".weft.proxy.SpanExport", "#[derive(Eq)]")
        .bytes([".weft.proxy.ApplyRequest.memo"])
        .compile_fds(descriptors)?;
    Ok(())
}
