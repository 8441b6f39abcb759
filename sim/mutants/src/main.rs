//! The command line of the mutation tests.

use std::path::Path;
use std::process::ExitCode;

use cairn_mutants::build::Tree;
use cairn_mutants::find::Mutant;
use cairn_mutants::{check, sample};

const USAGE: &str = "usage, from the root of the workspace:
  cairn-mutants sample [--count 150] [--seed 1]
      Prints a sample of mutants that compile, for sim/mutants/sample.txt.
  cairn-mutants check [--only TEXT] [--seeds 100] [--jobs 2]
      Runs the unit tests and the simulator against each mutant of the sample.";
/// The committed sample.
const SAMPLE: &str = "sim/mutants/sample.txt";
/// The prefix of an indented remark that marks the mutant above it as undetectable by any test.
const EQUIVALENT: &str = "equivalent:";

/// Returns the names in a sample, and whether each mutant is equivalent to the unmodified code.
fn read(text: &str) -> Vec<(&str, bool)> {
    let mut names: Vec<(&str, bool)> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match (line.strip_prefix("    "), names.last_mut()) {
            (Some(remark), Some(last)) => last.1 |= remark.starts_with(EQUIVALENT),
            _ => names.push((line, false)),
        }
    }
    names
}

fn run(arguments: &[String]) -> Result<bool, String> {
    let option =
        |name: &str| arguments.iter().position(|arg| arg == name).and_then(|at| arguments.get(at + 1));
    let number = |name: &str, default: usize| match option(name) {
        Some(text) => text.parse().map_err(|_| format!("{name}: not a number: {text}")),
        None => Ok(default),
    };
    let root = Path::new(".");
    let all = sample::all(root, number("--seed", 1)? as u64)?;
    let tree = Tree::new(&std::env::current_dir().map_err(|error| error.to_string())?);
    match arguments.first().map(String::as_str) {
        Some("sample") => {
            let chosen = tree.compiling(&all, number("--count", 150)?)?;
            println!("# {} of {} mutants, by `cairn-mutants sample`.", chosen.len(), all.len());
            chosen.iter().for_each(|mutant| println!("{}", mutant.name));
            Ok(true)
        }
        // `judge` is the former name.
        Some("check" | "judge") => {
            let text = std::fs::read_to_string(SAMPLE).map_err(|error| format!("{SAMPLE}: {error}"))?;
            let (mut mutants, mut wanted): (Vec<Mutant>, Vec<usize>) = Default::default();
            for (name, equivalent) in read(&text) {
                let Some(mutant) = all.iter().find(|mutant| mutant.name == name) else {
                    return Err(format!(
                        "{SAMPLE}: the code of this mutant is gone; rename or delete it: {name}"
                    ));
                };
                if !equivalent && option("--only").is_none_or(|only| name.contains(only.as_str())) {
                    wanted.push(mutants.len());
                }
                mutants.push(mutant.clone());
            }
            let binaries = tree.build(&mutants)?;
            let print = |mutant: &Mutant, verdict: &check::Verdict| match verdict {
                Some(what) => println!("detected  {}\n          by {what}", mutant.name),
                None => println!("SURVIVES  {} (line {})", mutant.name, mutant.line),
            };
            let (seeds, jobs) = (number("--seeds", 100)? as u64, number("--jobs", 2)?);
            let verdicts = check::check_all(&binaries, &mutants, &wanted, seeds, jobs, &print)?;
            let detected = verdicts.iter().filter(|(_, verdict)| verdict.is_some()).count();
            println!("{detected} of {} mutants were detected", verdicts.len());
            Ok(detected * 10 >= verdicts.len() * 9 && !verdicts.is_empty())
        }
        _ => Err(USAGE.to_owned()),
    }
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments) {
        Ok(enough) => ExitCode::from(u8::from(!enough)),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::read;

    #[test]
    fn a_remark_belongs_to_the_mutant_above_it() {
        let text = "# two\na\n    equivalent: both are the same\nb\n    survives: no test covers it\n";
        assert_eq!(read(text), [("a", true), ("b", false)]);
    }
}
