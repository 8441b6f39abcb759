//! The simulation's own programs on a simulated machine: the launcher of every process, the client, and an S3 server.

mod bucket;
mod client;
mod convert;
mod go;

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    #[cfg(all(target_os = "linux", target_arch = "x86_64"))]
    cairn_launcher::launch_if_asked();
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [command] if command == "client" => {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(client::serve())
        }
        [command, address] if command == "bucket" => tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(bucket::serve(address)),
        _ => Err("only `cargo servers` starts this program".into()),
    }
}
