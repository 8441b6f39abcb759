//! Compiles every definition in `proto/` into Rust with protox, so that no protoc is needed.
//!
//! A new file in that directory is compiled automatically; add its package to `src/proto.rs`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use protox::prost::Message as _;
use protox::prost_reflect::{DescriptorPool, MessageDescriptor};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = Path::new("proto");
    println!("cargo:rerun-if-changed={}", directory.display());
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path: PathBuf = entry?.path();
        if path.extension().is_some_and(|extension| extension == "proto") {
            println!("cargo:rerun-if-changed={}", path.display());
            files.push(path);
        }
    }
    files.sort();
    let descriptors = protox::compile(&files, [directory])?;
    // For the JSON gateway, which finds messages and their fields at run time.
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let pool = DescriptorPool::from_file_descriptor_set(descriptors.clone())?;
    std::fs::write(out.join("schemas.rs"), schemas(&pool))?;
    let mut config = tonic_prost_build::Config::new();
    config.enable_type_names();
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::codec::MessageCodec")
        .build_server(true)
        .build_client(true)
        .compile_fds_with_config(descriptors, config)?;
    Ok(())
}

/// Generates the table of message types for `src/nesting.rs`.
fn schemas(pool: &DescriptorPool) -> String {
    let types: Vec<MessageDescriptor> = pool.all_messages().collect();
    let message_fields = |of: &MessageDescriptor| -> Vec<(u32, usize)> {
        let index = |kind: Option<&MessageDescriptor>| types.iter().position(|known| Some(known) == kind);
        of.fields().filter_map(|field| Some((field.number(), index(field.kind().as_message())?))).collect()
    };
    let fields: Vec<_> = types.iter().map(message_fields).collect();
    let rows = types.iter().enumerate().map(|(index, of)| {
        let (mut contained, mut next) = (BTreeSet::new(), vec![index]);
        while let Some(outer) = next.pop() {
            next.extend(fields[outer].iter().map(|(_, inner)| *inner).filter(|inner| contained.insert(*inner)));
        }
        let (package, name) = (of.package_name(), of.name());
        let (recursive, messages) = (contained.contains(&index), &fields[index]);
        format!("Schema {{ package: {package:?}, name: {name:?}, recursive: {recursive}, messages: &{messages:?} }}")
    });
    format!("[{}]", rows.collect::<Vec<_>>().join(",\n"))
}
