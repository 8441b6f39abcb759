//! Finds import cycles between sibling modules.
//!
//! A module imports a sibling if it, or any module below it, has a `crate::` or `super::` path into that
//! sibling. Imports between a parent and its children, and imports of tests, do not count.

use std::collections::{BTreeMap, BTreeSet};

use crate::{code, is_word};

/// For each module, the siblings that it imports and one file that has the import.
type Graph<'a> = BTreeMap<String, BTreeMap<String, &'a str>>;

/// Describes every import that is part of a cycle. `sources` maps file paths to their text.
pub(crate) fn find(package: &str, sources: &BTreeMap<String, String>) -> Vec<String> {
    let mut graph = Graph::new();
    for (file, text) in sources.iter().filter(|(file, _)| !file.contains("tests")) {
        let module = module_of(&file[package.len() + "/src/".len()..]);
        let code = code(text);
        let production = code.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for target in imports(&module, production) {
            let shared = module.iter().zip(&target).take_while(|(ours, theirs)| ours == theirs).count();
            if shared < module.len() && shared < target.len() {
                let (from, to) = (module[..=shared].join("::"), target[..=shared].join("::"));
                graph.entry(from).or_default().insert(to, file);
            }
        }
    }
    let edges = graph.iter().flat_map(|(from, edges)| edges.iter().map(move |(to, file)| (from, to, file)));
    let cyclic = edges.filter(|(from, to, _)| reaches(&graph, to, from));
    cyclic.map(|(from, to, file)| format!("{file}: {from} imports {to}")).collect()
}

fn module_of(file: &str) -> Vec<&str> {
    let parts = file.trim_end_matches(".rs").split('/');
    parts.filter(|part| !["mod", "lib", "main"].contains(part)).collect()
}

/// The absolute form of every path in `code` that starts with `crate` or `super`.
fn imports<'a>(module: &[&'a str], code: &'a str) -> Vec<Vec<&'a str>> {
    let mut found = Vec::new();
    for (start, base) in [("crate::", &[][..]), ("super::", &module[..module.len().saturating_sub(1)])] {
        for (at, _) in code.match_indices(start).filter(|(at, _)| !code[..*at].ends_with("::")) {
            parse_paths(base.to_vec(), &code[at + start.len()..], &mut found);
        }
    }
    found
}

/// Parses `a::b` or `a::{b, c::d}` at the start of `text`, and returns the remaining text.
fn parse_paths<'a>(mut prefix: Vec<&'a str>, text: &'a str, found: &mut Vec<Vec<&'a str>>) -> &'a str {
    if let Some(mut group) = text.strip_prefix('{') {
        loop {
            let tail = parse_paths(prefix.clone(), group.trim_start(), found);
            let end = tail.find([',', '}']).expect("the group is closed");
            group = &tail[end + 1..];
            if tail[end..].starts_with('}') {
                return group;
            }
        }
    }
    let (name, tail) = text.split_at(text.find(|c| !is_word(c)).unwrap_or(text.len()));
    match name {
        "super" => drop(prefix.pop()),
        _ => prefix.push(name),
    }
    if let Some(tail) = tail.strip_prefix("::") {
        return parse_paths(prefix, tail, found);
    }
    found.push(prefix);
    tail
}

fn reaches(graph: &Graph, from: &str, to: &str) -> bool {
    let (mut seen, mut pending) = (BTreeSet::new(), vec![from]);
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            pending.extend(graph.get(module).into_iter().flat_map(BTreeMap::keys).map(String::as_str));
        }
    }
    seen.contains(to)
}

#[test]
fn only_cycles_between_siblings_are_reported() {
    let files = [
        ("p/src/a/mod.rs", "use self::x::X; use crate::{c::C, b::{B, D}};"),
        ("p/src/a/x.rs", "use super::A; use super::super::c::C;"),
        ("p/src/b.rs", "fn f() { crate::a::x::g() }"),
        ("p/src/c.rs", "// crate::a\n#[cfg(test)]\nmod tests { use crate::a::A; }"),
    ];
    let sources = files.map(|(file, text)| (file.to_owned(), text.to_owned())).into();
    assert_eq!(find("p", &sources), ["p/src/a/mod.rs: a imports b", "p/src/b.rs: b imports a"]);
}
