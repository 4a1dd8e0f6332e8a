//! Generates the Rust code of etcd's API from `etcd/proto`, without `protoc`.
//!
//! The generated code is checked in, so that users of kvwatch-etcd need neither this package nor
//! `protoc`. `make proto` writes the code again; a test fails when that is due.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use prost_build::{Config, Service, ServiceGenerator};
use tonic_prost_build::Builder;

/// A generated file: its path in package `kvwatch-etcd`, and its content.
pub type Generated = (String, Vec<u8>);

/// The file that describes all messages and services, for programs that read them as data.
const DESCRIPTORS: &str = "proto/descriptors.bin";

/// The folder of package `kvwatch-etcd`, which has the checked-in files.
#[must_use]
pub fn package() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../etcd")
}

/// Generates the code into the empty folder `scratch` and returns it.
///
/// # Errors
/// If a `.proto` file does not compile, or the folder cannot be used.
pub fn generate(scratch: &Path) -> Result<Vec<Generated>, Box<dyn Error>> {
    let folder = package().join("proto");
    let mut compiler = protox::Compiler::new([&folder])?;
    compiler.include_imports(true).include_source_info(true);
    compiler.open_files(["rpc.proto", "lock.proto", "election.proto"])?;
    let descriptors = compiler.file_descriptor_set();
    // Without the comments, which are most of its bytes.
    let plain = compiler
        .include_source_info(false)
        .encode_file_descriptor_set();
    let mut config = Config::new();
    config.service_generator(Box::new(Services {
        complete: services().service_generator(),
        growing: services().generate_default_stubs(true).service_generator(),
    }));
    tonic_prost_build::configure()
        .build_client(false)
        .build_server(false)
        .emit_rerun_if_changed(false)
        .bytes(".")
        .out_dir(scratch)
        .compile_fds_with_config(descriptors, config)?;
    let mut files = vec![(DESCRIPTORS.to_owned(), plain)];
    for entry in fs::read_dir(scratch)? {
        let path = entry?.path();
        let name = path.file_name().ok_or("a file without a name")?;
        let content = fs::read(&path)?;
        files.push((format!("src/wire/{}", name.to_string_lossy()), content));
    }
    files.sort();
    Ok(files)
}

fn services() -> Builder {
    tonic_prost_build::configure()
        .build_transport(false)
        .server_mod_attribute(".", "#[cfg(feature = \"server\")]")
        .client_mod_attribute(".", "#[cfg(feature = \"client\")]")
        .codec_path("crate::wire::codec::Codec")
}

/// Services that have all of etcd's calls, and a type for their streams. Default bodies would remove the
/// type, which users name when they implement the service.
const COMPLETE: [&str; 2] = ["Watch", "Lease"];

/// Gives the calls of all other services default bodies, which answer UNIMPLEMENTED. So a call can be added,
/// and services that users have written still compile.
struct Services {
    complete: Box<dyn ServiceGenerator>,
    growing: Box<dyn ServiceGenerator>,
}

impl ServiceGenerator for Services {
    fn generate(&mut self, service: Service, code: &mut String) {
        if COMPLETE.contains(&service.name.as_str()) {
            self.complete.generate(service, code);
        } else {
            self.growing.generate(service, code);
        }
    }
}
