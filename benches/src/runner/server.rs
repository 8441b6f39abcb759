//! A measured server, with its version.

use cairn_harness::Binary;

use crate::machine::version;

pub(crate) struct Server {
    pub(crate) binary: Binary,
    version: String,
}

impl Server {
    pub(crate) fn new(binary: Binary) -> Self {
        let prefix = if binary.cairn { "Cairn Version: " } else { "etcd Version: " };
        Self { version: version(&binary.path, prefix), binary }
    }

    pub(crate) fn name(&self) -> String {
        format!("{} {}", self.binary.label(), self.version)
    }

    pub(crate) fn has_range_stream(&self) -> bool {
        let numbers = self.version.split('.').map_while(|number| number.parse::<u32>().ok());
        self.binary.cairn || numbers.ge([3, 7])
    }
}
