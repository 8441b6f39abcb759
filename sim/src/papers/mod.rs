//! The experiments of the directory `papers`. Each writes its data, its plots and the tables in its page.
//!
//! **Invariant:** the output depends only on the code.

mod elections;
mod partitions;
mod plot;
mod search;

use std::error::Error;
use std::fs;
use std::path::Path;

use crate::ctrl;

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// The directory with the pages.
#[derive(Clone, Copy, Debug)]
struct Pages<'a>(&'a Path);

impl Pages<'_> {
    fn read(self, name: &str) -> Outcome<String> {
        let path = self.0.join(name);
        fs::read_to_string(&path).map_err(|error| format!("cannot read {}: {error}", path.display()).into())
    }

    fn write(self, name: &str, text: &str) -> Outcome {
        let path = self.0.join(name);
        fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()).into())
    }

    /// Replaces the text between the comments `<!-- TABLE -->` and `<!-- end -->` of a page.
    fn write_table(self, page: &str, table: &str, text: &str) -> Outcome {
        let (old, start, end) = (self.read(page)?, format!("<!-- {table} -->"), "<!-- end -->");
        let parts = old.split_once(&start).and_then(|(before, rest)| Some((before, rest.split_once(end)?.1)));
        let (before, after) = parts.ok_or_else(|| format!("{page} has no {start} followed by {end}"))?;
        self.write(page, &format!("{before}{start}\n{}\n{end}{after}", text.trim_end()))
    }
}

/// Returns the value below which a share of the sorted values lies.
fn percentile(sorted: &[u64], percent: usize) -> u64 {
    sorted[(sorted.len() - 1) * percent / 100]
}

fn recovery(pages: Pages<'_>, _jobs: u64) -> Outcome {
    let table = ctrl::run();
    let ctrl::Table { recovered, given_up, unavailable, unsafe_cases } = table;
    let data = format!(
        "recovered,given_up,unavailable,unsafe\n{recovered},{given_up},{unavailable},{unsafe_cases}\n"
    );
    pages.write("data/ctrl.csv", &data)?;
    pages.write_table("ctrl.md", "recovery", &table.to_string())
}

/// Runs all experiments on `jobs` threads, and updates `directory`.
///
/// # Errors
/// A trial has violated a rule, or a file cannot be read or written.
pub fn regenerate(directory: &Path, jobs: u64) -> Outcome {
    let pages = Pages(directory);
    // A wrong directory must fail at once.
    pages.read("README.md")?;
    let experiments = [elections::run, recovery, partitions::run, search::coverage];
    for (name, experiment) in ["elections", "recovery", "partitions", "coverage"].into_iter().zip(experiments)
    {
        eprintln!("{name}");
        experiment(pages, jobs)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_replaces_only_its_own_part_of_a_page() {
        let directory = tempfile::tempdir().unwrap();
        let pages = Pages(directory.path());
        pages
            .write("page.md", "a\n<!-- one -->\n1\n<!-- end -->\n<!-- two -->\n2\n<!-- end -->\nz\n")
            .unwrap();
        pages.write_table("page.md", "one", "new\n").unwrap();
        assert_eq!(
            pages.read("page.md").unwrap(),
            "a\n<!-- one -->\nnew\n<!-- end -->\n<!-- two -->\n2\n<!-- end -->\nz\n"
        );
        assert!(pages.write_table("page.md", "three", "").is_err());
    }
}
