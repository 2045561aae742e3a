//! Generates the gRPC server from `proto/trellis.proto`, and builds Lua with the changes in `src/script/patches.h`.

#[cfg(feature = "server")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    build_lua()?;
    println!("cargo::rerun-if-changed=proto/trellis.proto");
    let descriptors = protox::compile(["trellis.proto"], ["proto"])?;
    Ok(tonic_prost_build::configure().build_client(false).bytes(".").btree_map(".").compile_fds(descriptors)?)
}

#[cfg(feature = "server")]
#[allow(unsafe_code)]
fn build_lua() -> Result<(), Box<dyn std::error::Error>> {
    // Errors unwind through Lua's frames. The range check of `unpack` needs signed overflow to wrap (CVE-2025-46817).
    const FLAGS: &str = "-fexceptions -fwrapv -Isrc/script -DLUA_USER_H=<patches.h>";
    println!("cargo::rerun-if-changed=src/script/patches.h");
    // `lua_src` has no other way to accept flags.
    let flags = format!("{} {FLAGS}", std::env::var("CFLAGS").unwrap_or_default());
    // SAFETY: this program has one thread.
    unsafe { std::env::set_var("CFLAGS", flags) };
    lua_src::Build::new().try_build(lua_src::Lua51)?.print_cargo_metadata();
    Ok(())
}

#[cfg(not(feature = "server"))]
fn main() {}
