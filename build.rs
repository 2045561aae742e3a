//! Generates the gRPC server from `proto/trellis.proto`.

#[cfg(feature = "server")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto/trellis.proto");
    let descriptors = protox::compile(["trellis.proto"], ["proto"])?;
    Ok(tonic_prost_build::configure().build_client(false).bytes(".").btree_map(".").compile_fds(descriptors)?)
}

#[cfg(not(feature = "server"))]
fn main() {}
