//! Asks the server for its product and its release. The server may be a script that ignores the question and starts to
//! serve, so it runs on a simulated machine.

use std::net::Ipv4Addr;
use std::path::Path;

use cairn_core::rng::Rng;
use cairn_machine::{Conditions, Exit, Finished, Machine, Program, Volume, world};
use cairn_sim::time::SECOND;

use crate::error::Error;

/// Earlier releases of etcd have their JSON gateway at another path.
const ETCD_MINOR_MIN: u32 = 4;
const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const VOLUME_BYTES: u64 = 1 << 30;
const TIMEOUT: u64 = 2 * SECOND;

/// Returns the product and the release that a server reports.
pub(crate) fn identify(server: &Program, directory: &Path) -> Result<String, Error> {
    let Finished { exit, text } = ask(server, directory);
    if !matches!(exit, Exit::Code(0) | Exit::Killed) {
        let output = text.trim_end().to_owned();
        return Err(Error::NoVersion { server: server.path.clone(), exit, output });
    }
    let value = |label: &str| text.lines().find_map(|line| line.strip_prefix(label));
    if let Some(release) = value("Cairn Version: ") {
        return Ok(format!("Cairn {release}"));
    }
    let is_supported = |release: &&str| {
        let minor = release.split('.').next().and_then(|minor| minor.parse::<u32>().ok());
        minor.is_some_and(|minor| minor >= ETCD_MINOR_MIN)
    };
    match value("etcd Version: 3.").filter(is_supported) {
        Some(release) => Ok(format!("etcd 3.{release}")),
        None => Err(Error::UnknownServer(server.path.clone())),
    }
}

fn ask(server: &Program, directory: &Path) -> Finished {
    let program = Program { args: vec!["--version".to_owned()], ..server.clone() };
    let (finished, _) = world::run(0, async move || {
        let machine = Machine::new(ADDRESS, Volume::new(VOLUME_BYTES), Conditions::default(), Rng::new(0));
        machine.show_host_files(directory);
        let (process, output) = machine.spawn(program);
        madsim::task::spawn(async move {
            world::sleep(TIMEOUT).await;
            process.kill();
        });
        Finished::collect(output).await
    });
    finished
}
