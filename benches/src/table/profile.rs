//! Fetches a server's CPU profile, and reads its stacks. The messages are parts of pprof's `profile.proto`.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use cairn_harness::http::{Request, send_async};
use cairn_harness::{TIMEOUT, programs};
use prost::Message;

use crate::error::BenchError;

#[derive(Message)]
pub(super) struct Profile {
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
    #[prost(message, repeated, tag = "4")]
    locations: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    functions: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
}

impl Profile {
    /// Profiles the server at `url` for whole seconds, and leaves the compressed profile in `file`.
    pub(super) async fn fetch(url: &str, time: Duration, file: &Path) -> Result<Self, BenchError> {
        let request = Request::new("GET", &format!("{url}/debug/pprof/profile?seconds={}", time.as_secs()));
        let response = send_async(&request, time + TIMEOUT).await?;
        if response.status != 200 {
            return Err(BenchError::Failed(format!("no CPU profile: {}", response.text())));
        }
        std::fs::write(file, response.body).map_err(BenchError::io("saving the profile"))?;
        let output = programs::command("gzip").arg("-dc").arg(file).output();
        let bytes = output.map_err(BenchError::io("running gzip"))?.stdout;
        Self::decode(&bytes[..]).map_err(|error| BenchError::Failed(format!("invalid profile: {error}")))
    }

    /// Returns the sampled CPU time.
    pub(super) fn total(&self) -> Duration {
        self.samples.iter().map(Sample::time).sum()
    }

    /// Returns the CPU time of the samples whose stack has a function with a matching name.
    pub(super) fn time_in(&self, matches: impl Fn(&str) -> bool) -> Duration {
        let is_named =
            |function: &&Function| self.strings.get(function.name as usize).is_some_and(|name| matches(name));
        let functions: BTreeSet<u64> =
            self.functions.iter().filter(is_named).map(|function| function.id).collect();
        let is_inside =
            |location: &&Location| location.lines.iter().any(|line| functions.contains(&line.function));
        let locations: BTreeSet<u64> =
            self.locations.iter().filter(is_inside).map(|location| location.id).collect();
        let has_location = |sample: &&Sample| sample.locations.iter().any(|id| locations.contains(id));
        self.samples.iter().filter(has_location).map(Sample::time).sum()
    }
}

#[derive(Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    locations: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    values: Vec<u64>,
}

impl Sample {
    fn time(&self) -> Duration {
        Duration::from_nanos(self.values.last().copied().unwrap_or(0))
    }
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, repeated, tag = "4")]
    lines: Vec<Line>,
}

#[derive(Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function: u64,
}

#[derive(Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    /// An index into the strings.
    #[prost(uint64, tag = "2")]
    name: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_counts_once_for_a_function_anywhere_in_its_stack() {
        let sample = |stack: &[u64], nanos| Sample { locations: stack.to_vec(), values: vec![nanos] };
        let profile = Profile {
            samples: vec![sample(&[11], 1), sample(&[11, 12, 12], 2), sample(&[12], 4)],
            locations: [1, 2]
                .map(|function| Location { id: 10 + function, lines: vec![Line { function }] })
                .into(),
            functions: vec![Function { id: 1, name: 2 }, Function { id: 2, name: 1 }],
            strings: ["", "run", "other"].map(str::to_owned).into(),
        };
        assert_eq!(profile.total().as_nanos(), 7);
        assert_eq!(profile.time_in(|name| name == "run").as_nanos(), 6);
    }
}
