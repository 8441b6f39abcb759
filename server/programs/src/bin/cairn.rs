//! The `cairn` binary: links the allocator and calls into `cairn_server`.

use std::process::ExitCode;

use cairn_allocator as _;

fn main() -> ExitCode {
    cairn_platform::nss::use_builtin_sources();
    cairn_server::cli::main()
}
