//! Builds the client programs, whose sources are part of this binary. Their libraries come from the Go modules,
//! `CLASSPATH`, `NODE_PATH` and `PYTHONPATH`.

pub(super) mod protocol;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::{Error, Result, programs};
use tempfile::TempDir;

use super::cell::Program;

const SOURCES: [(&str, &str); 12] = [
    ("go.mod", include_str!("go/go.mod")),
    ("go.sum", include_str!("go/go.sum")),
    ("cells.go", include_str!("go/cells/main.go")),
    ("sick.go", include_str!("go/sick/main.go")),
    ("Cells.java", include_str!("java/Cells.java")),
    ("cell.js", include_str!("node/cell.js")),
    ("cell.py", include_str!("python/cell.py")),
    ("etcd3_cells.py", include_str!("python/etcd3_cells.py")),
    ("gateway.py", include_str!("python/gateway.py")),
    ("json_cells.py", include_str!("python/json_cells.py")),
    ("kubernetes_cell.py", include_str!("python/kubernetes_cell.py")),
    ("patroni_cells.py", include_str!("python/patroni_cells.py")),
];
/// These flags save CPU time in a short run.
const JVM_FLAGS: [&str; 3] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"];

/// The directory of the built programs.
pub(super) struct Clients(TempDir);

impl Clients {
    /// Builds these programs, and checks that their libraries are installed.
    pub(super) fn build(needed: &BTreeSet<Program>) -> Result<Self> {
        let clients = Self(tempfile::tempdir()?);
        write_sources(clients.0.path())?;
        for &program in needed {
            let explain = |error| {
                Error::new(format!("the client {program:?} cannot run; `.ci/parity` installs it")).with(error)
            };
            clients.prepare(program).map_err(explain)?;
        }
        Ok(clients)
    }

    fn prepare(&self, program: Program) -> Result<()> {
        let words: &[&str] = match program {
            Program::Go => return self.build_go("cells"),
            Program::Java => &["javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "Cells.java"],
            Program::Node => &["node", "--eval", "require('etcd3')"],
            Program::Python => &["python3", "-c", "import etcd3"],
            Program::Json => &["python3", "-c", "import ssl"],
            Program::Patroni => &["python3", "-c", "import patroni.dcs.etcd3"],
            Program::Kubernetes => &["kube-apiserver", "--version"],
        };
        programs::output(programs::command(words[0]).args(&words[1..]).current_dir(self.0.path())).map(drop)
    }

    fn build_go(&self, name: &str) -> Result<()> {
        let mut go = programs::command(programs::find("go")?);
        go.args(["build", "-buildvcs=false", "-ldflags=-s", &format!("{name}.go")])
            .current_dir(self.0.path());
        programs::output(&mut go).map(drop)
    }

    /// Builds the application for which the guarantee for one sick member must hold.
    pub(super) fn build_application(&self) -> Result<()> {
        self.build_go("sick")
    }

    /// Returns the path of that application.
    pub(super) fn application(&self) -> PathBuf {
        self.0.path().join("sick")
    }

    /// Returns the command of a program, which cannot outlive the calling thread.
    pub(super) fn command(&self, program: Program) -> Command {
        let directory = self.0.path();
        let mut command = programs::command("setpriv");
        command.arg("--pdeathsig=KILL");
        match program {
            Program::Go => command.arg(directory.join("cells")),
            Program::Java => {
                let libraries = std::env::var("CLASSPATH").unwrap_or_default();
                command.env("CLASSPATH", format!("{}:{libraries}", directory.display()));
                command.arg("java").args(JVM_FLAGS).arg("Cells")
            }
            Program::Node => command.arg("node").arg(directory.join("cell.js")),
            Program::Python => command.arg("python3").arg(directory.join("etcd3_cells.py")),
            Program::Json => command.arg("python3").arg(directory.join("json_cells.py")),
            Program::Patroni => command.arg("python3").arg(directory.join("patroni_cells.py")),
            Program::Kubernetes => command.arg("python3").arg(directory.join("kubernetes_cell.py")),
        };
        // A testbed has no route to the user's proxy.
        for variable in ["http_proxy", "https_proxy", "grpc_proxy"] {
            command.env_remove(variable).env_remove(variable.to_uppercase());
        }
        command
    }
}

fn write_sources(directory: &Path) -> std::io::Result<()> {
    SOURCES.iter().try_for_each(|(name, text)| fs::write(directory.join(name), text))
}
