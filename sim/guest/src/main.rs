//! The simulation's own programs on a simulated machine: the launcher of every process, the client, and an S3 server.

mod bucket;
mod client;
mod convert;
mod go;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod launch;

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        #[cfg(all(target_os = "linux", target_arch = "x86_64"))]
        [command, program, args @ ..] if command == "launch" => launch::launch(program.as_ref(), args),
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
