//! The part of `protobuf-build` that the build script of `raft-proto` calls. The original runs a bundled `protoc`,
//! which it lacks for some platforms, such as macOS on ARM.

use std::path::PathBuf;

use protobuf_codegen_pure::{Codegen, Customize};

#[derive(Default)]
pub struct Builder {
    directory: PathBuf,
}

impl Builder {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn search_dir_for_protos(self, directory: &str) -> Self {
        Self { directory: directory.into() }
    }

    pub fn includes(self, _: &[String]) -> Self {
        self
    }

    pub fn include_google_protos(self) -> Self {
        self
    }

    pub fn generate(self) {
        let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR")).join("protos");
        std::fs::create_dir_all(&out).expect("OUT_DIR is writable");
        let options =
            Customize { carllerche_bytes_for_bytes: Some(true), gen_mod_rs: Some(true), ..Customize::default() };
        Codegen::new()
            .out_dir(out)
            .include(&self.directory)
            .input(self.directory.join("eraftpb.proto"))
            .customize(options)
            .run()
            .expect("the Raft messages compile");
    }
}
