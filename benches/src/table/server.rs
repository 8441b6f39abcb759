//! A server of the table, with its version.

use std::path::Path;

use cairn_harness::Binary;

use crate::error::BenchError;
use crate::machine::version;

/// The size of the clusters.
pub(super) const MEMBERS: usize = 3;

pub(super) struct Server {
    pub(super) binary: Binary,
    version: String,
}

impl Server {
    pub(super) fn at(path: &Path) -> Result<Self, BenchError> {
        let binary = Binary::at(path.to_owned())?;
        let prefix = if binary.cairn { "Cairn Version: " } else { "etcd Version: " };
        Ok(Self { binary, version: version((path, prefix)) })
    }

    pub(super) fn name(&self) -> String {
        format!("{} {}", self.binary.label(), self.version)
    }

    pub(super) fn has_range_stream(&self) -> bool {
        let numbers = self.version.split('.').map_while(|number| number.parse::<u32>().ok());
        self.binary.cairn || numbers.ge([3, 7])
    }
}
