//! The root file systems of containers.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::api::{items, text};
use crate::support::{build, output};

/// The images by their names in a pod.
pub(crate) type Images = BTreeMap<String, Image>;

#[derive(Clone)]
pub(crate) struct Image {
    pub(crate) root: PathBuf,
    /// The runtime configuration, in OCI's format.
    pub(super) config: Value,
    /// The host's files that complete the image, with their paths in the container.
    pub(super) borrowed: Vec<(PathBuf, &'static str)>,
}

impl Image {
    /// Unpacks the archive that `CAIRN_IMAGE` names, or else a new image of the binaries under test.
    pub(crate) fn under_test(directory: &Path) -> Self {
        let archive = std::env::var_os("CAIRN_IMAGE").map(PathBuf::from);
        let archive = archive.unwrap_or_else(|| build("build-image", &directory.join("image.tar")));
        Self::unpack(&directory.join("image"), &archive)
    }

    /// Unpacks the archive that `CAIRN_OLD_IMAGE` names. Without it, an upgrade starts from this image.
    pub(crate) fn predecessor(&self, directory: &Path) -> Self {
        let archive = std::env::var_os("CAIRN_OLD_IMAGE");
        archive.map_or_else(|| self.clone(), |path| Self::unpack(&directory.join("old-image"), path.as_ref()))
    }

    /// Creates an image in `root` with a directory of programs, the host's libraries, `cp`, which kubeadm calls, and
    /// `sleep`, which keeps a client's pod running.
    pub(crate) fn of_programs(root: &Path, programs: &Path) -> Self {
        fs::create_dir_all(root.join("tmp")).expect("a new directory");
        let system =
            ["/lib", "/lib64", "/bin/cp", "/bin/sleep"].into_iter().map(|path| (PathBuf::from(path), path));
        let borrowed =
            system.filter(|(path, _)| path.exists()).chain([(programs.into(), "/programs")]).collect();
        Self { root: root.into(), config: json!({ "Env": ["PATH=/programs:/bin"] }), borrowed }
    }

    fn unpack(directory: &Path, archive: &Path) -> Self {
        let root = directory.join("root");
        fs::create_dir_all(&root).expect("a new directory");
        let extract =
            |archive: &Path, to: &Path| output(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(to));
        let blob =
            |descriptor: &Value| directory.join("blobs").join(text(&descriptor["digest"]).replace(':', "/"));
        let parse =
            |path| -> Value { serde_json::from_slice(&fs::read(path).expect("a blob")).expect("JSON") };
        extract(archive, directory);
        let own = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        let mut manifest = parse(directory.join("index.json"));
        while let Some(list) = manifest["manifests"].as_array() {
            let entry =
                list.iter().find(|entry| ["", own].contains(&text(&entry["platform"]["architecture"])));
            manifest = parse(blob(entry.expect("the image supports this machine")));
        }
        for layer in items(&manifest["layers"]) {
            extract(&blob(layer), &root);
        }
        Self { root, config: parse(blob(&manifest["config"]))["config"].take(), borrowed: Vec::new() }
    }
}
