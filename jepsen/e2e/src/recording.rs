//! Outputs that were recorded from etcd's tools, so that tests can check `cairnctl` without those binaries.
//!
//! With `CAIRN_TRANSCRIPT_RECORD=1`, the tests write the files from the tools in `CAIRN_TRANSCRIPT_TOOLS`.

use std::path::Path;

use crate::clients::Client;
use crate::matrix;

/// Returns the recording `name` of the release 3.`minor`. When recording, `record` produces it first.
pub fn load(name: &str, minor: u32, record: impl FnOnce(&Client) -> String) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/external/transcripts/recorded");
    let path = directory.join(format!("{name}-3.{minor}.txt"));
    if std::env::var_os("CAIRN_TRANSCRIPT_RECORD").is_some() {
        let tools = matrix::tools().into_iter().find(|tools| tools.minor == minor);
        let tools = tools.unwrap_or_else(|| panic!("CAIRN_TRANSCRIPT_TOOLS lacks etcd 3.{minor}"));
        std::fs::write(&path, record(&tools)).expect("the sources are writable");
    }
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
