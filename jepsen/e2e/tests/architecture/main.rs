//! Checks the rules of ARCHITECTURE.md that the compiler cannot check, such as the dependencies between
//! packages.
//!
//! Manifests and sources are scanned as text, without comments and string contents. A failure lists every
//! violation.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use cairn_e2e::manual::root;
use cairn_harness::programs;

mod cycles;
mod examples;
mod references;

/// The maximum length of a source file.
const LINES_MAX: usize = 1000;

/// The workspace packages that each production package may depend on. Test packages may depend on any.
const USES: &[(&str, &[&str])] = &[
    ("core", &[]),
    ("core/archive", &["core"]),
    ("net", &["client", "core", "platform", "usage"]),
    ("net/client", &["core", "platform"]),
    ("net/platform", &[]),
    ("net/rafthttp", &["client", "core", "net", "platform"]),
    ("net/usage", &[]),
    (
        "server",
        &[
            "archive",
            "bucket",
            "client",
            "core",
            "datadir",
            "diagnosis",
            "net",
            "platform",
            "proxy",
            "rafthttp",
            "usage",
        ],
    ),
    ("server/allocator", &[]),
    ("server/bucket", &["archive", "client"]),
    ("server/ctl", &["archive", "bucket", "client", "core", "datadir", "diagnosis", "platform", "usage"]),
    ("server/datadir", &["core", "platform"]),
    ("server/diagnosis", &["core"]),
    ("server/programs", &["allocator", "ctl", "platform", "server"]),
    ("server/proxy", &["client", "core", "net"]),
    ("sim", &["archive", "checkers", "core"]),
    ("sim/bugs", &[]),
    ("sim/checkers", &[]),
    ("sim/guest", &["client", "core", "launcher"]),
    ("sim/lab", &["checkers", "core", "machine", "sim"]),
    ("sim/launcher", &[]),
    ("sim/machine", &["core", "launcher", "sim"]),
    ("sim/servers", &["checkers", "core", "guest", "harness", "machine", "sim"]),
];

/// Dependencies that only the packages in one directory may have.
const RESTRICTED: [(&str, &str); 4] =
    [("raft", "core"), ("protobuf", "core"), ("slog", "core"), ("madsim", "sim")];

/// Paths that would make the core depend on something other than its inputs.
const NOT_DETERMINISTIC: [&str; 21] = [
    "tokio::",
    "tonic::",
    "prost::",
    "hyper::",
    "axum::",
    "madsim::",
    "rand::",
    "getrandom::",
    "thread_rng",
    "std::fs",
    "std::net",
    "std::thread",
    "std::env",
    "std::process",
    "std::os",
    "std::time::Instant",
    "std::time::SystemTime",
    "Instant::now",
    "SystemTime::now",
    "HashMap",
    "HashSet",
];

/// Returns the directories of the workspace's members, except the one that shares the core's sources.
fn packages() -> Vec<String> {
    let manifest = manifest(".");
    let (_, list) = manifest.split_once("members = [").expect("the workspace lists its members");
    let (list, _) = list.split_once(']').expect("the list ends");
    list.split('"').skip(1).step_by(2).filter(|name| *name != "core/tests").map(str::to_owned).collect()
}

/// Returns the text of all Rust files in a directory, keyed by their path from the root.
fn sources(folder: &str) -> BTreeMap<String, String> {
    fn walk(path: &Path, root: &Path, found: &mut BTreeMap<String, String>) {
        for entry in fs::read_dir(path).unwrap_or_else(|error| panic!("{}: {error}", path.display())) {
            let path = entry.expect("the folder was opened").path();
            if path.is_dir() {
                walk(&path, root, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(root).expect("walked from the root").to_string_lossy();
                found.insert(name.into_owned(), fs::read_to_string(&path).expect("a source is text"));
            }
        }
    }
    let mut found = BTreeMap::new();
    walk(&root().join(folder), &root(), &mut found);
    assert!(!found.is_empty(), "{folder} has no sources");
    found
}

fn all_sources() -> BTreeMap<String, String> {
    packages().iter().flat_map(|package| sources(package)).collect()
}

/// Removes comments and string contents, and preserves line numbers.
fn code(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let skipped = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            rest.find("*/").map_or(rest.len(), |end| end + 2)
        } else if let Some(hashes) = raw_string(rest).filter(|_| !out.ends_with(is_word)) {
            let close = format!("\"{}", "#".repeat(hashes));
            let open = 2 + hashes + usize::from(rest.starts_with('b'));
            rest[open..].find(&close).map_or(rest.len(), |end| open + end + close.len())
        } else if first == '"' {
            closing_quote(rest)
        } else if rest.starts_with("'\"'") || rest.starts_with("'\\\"'") {
            rest[1..].find('\'').map_or(rest.len(), |end| end + 2)
        } else {
            out.push(first);
            rest = &rest[first.len_utf8()..];
            continue;
        };
        out.extend(rest[..skipped].chars().filter(|c| *c == '\n'));
        rest = &rest[skipped..];
    }
    out
}

/// Returns the number of hashes if a raw string starts here.
fn raw_string(rest: &str) -> Option<usize> {
    let after = rest.strip_prefix("br").or_else(|| rest.strip_prefix('r'))?;
    let hashes = after.chars().take_while(|c| *c == '#').count();
    after[hashes..].starts_with('"').then_some(hashes)
}

/// Returns the offset after the string literal at the start of `rest`.
fn closing_quote(rest: &str) -> usize {
    let mut escaped = true; // The opening quote closes nothing.
    for (at, c) in rest.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return at + 1,
            _ => {}
        }
    }
    rest.len()
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns the lines of `code` that contain `path` as a whole word. `tokio::` matches only at the start of a
/// path, and `std::fs` also matches `std::{fs, io}`.
fn lines_naming(code: &str, path: &str) -> Vec<usize> {
    let mut lines = Vec::new();
    for (number, line) in code.lines().enumerate() {
        let named = line.match_indices(path).any(|(at, _)| {
            let (before, after) = (&line[..at], &line[at + path.len()..]);
            if before.ends_with(is_word) {
                false
            } else if path.ends_with("::") {
                !before.ends_with("::")
            } else {
                !after.starts_with(is_word)
            }
        });
        let grouped = path.strip_prefix("std::").is_some_and(|name| {
            let group = line.split_once("std::{").map_or("", |(_, group)| group);
            group
                .split([',', '}'])
                .any(|item| item.trim() == name || item.trim().starts_with(&format!("{name}::")))
        });
        if named || grouped {
            lines.push(number + 1);
        }
    }
    lines
}

/// Returns every line in `sources` that contains one of `paths`.
fn places(sources: &BTreeMap<String, String>, paths: &[&str]) -> Vec<String> {
    let mut places = Vec::new();
    for (file, text) in sources {
        let code = code(text);
        for path in paths {
            places.extend(lines_naming(&code, path).into_iter().map(|line| format!("{file}:{line}: {path}")));
        }
    }
    places
}

fn assert_none(rule: &str, places: &[String]) {
    assert!(places.is_empty(), "{rule}:\n  {}", places.join("\n  "));
}

fn manifest(package: &str) -> String {
    fs::read_to_string(root().join(package).join("Cargo.toml")).expect("each package has a manifest")
}

/// Returns a manifest's dependencies of every kind.
fn dependencies(manifest: &str) -> Vec<String> {
    let mut section = String::new();
    let mut names = Vec::new();
    for line in manifest.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']).to_owned();
            if let Some((_, name)) = section.rsplit_once("dependencies.") {
                names.push(name.to_owned());
            }
        } else if section.ends_with("dependencies")
            && let Some((name, _)) = line.split_once(['.', '=', ' '])
        {
            names.push(name.to_owned());
        }
    }
    names
}

#[test]
fn packages_depend_in_one_direction() {
    let mut broken = Vec::new();
    for (package, allowed) in USES {
        let manifest = manifest(package);
        let production = manifest.split("[dev-dependencies]").next().expect("split yields a first part");
        for name in dependencies(production) {
            if name.strip_prefix("cairn-").is_some_and(|used| !allowed.contains(&used)) {
                broken.push(format!("{package} depends on {name}"));
            }
        }
    }
    for package in packages() {
        // These packages have clients that run on the simulated machines.
        let has_clients = ["sim/guest", "sim/lab"].contains(&package.as_str());
        let deterministic = package.starts_with("core") || package.starts_with("sim") && !has_clients;
        for name in dependencies(&manifest(&package)) {
            let restricted =
                RESTRICTED.iter().any(|(crate_, owner)| name == *crate_ && !package.starts_with(owner));
            if restricted || deterministic && ["tokio", "tonic"].contains(&name.as_str()) {
                broken.push(format!("{package} depends on {name}"));
            }
        }
    }
    assert_none("core <- net <- server, core <- sim, net <- ctl", &broken);
}

#[test]
fn modules_do_not_import_each_other() {
    let mut found = Vec::new();
    for package in packages()
        .iter()
        .filter(|name| ["core", "net", "server", "sim"].iter().any(|top| name.starts_with(top)))
    {
        found.extend(cycles::find(package, &sources(&format!("{package}/src"))));
    }
    assert_none("sibling modules must not import each other", &found);
}

#[test]
fn versions_and_lints_are_set_by_the_workspace() {
    let mut broken = Vec::new();
    for package in packages() {
        let manifest = manifest(&package);
        // The workspace forbids `unsafe`, and a package cannot override that.
        if !manifest.contains("[lints]\nworkspace = true")
            && !["net/platform", "server/allocator"].contains(&&*package)
        {
            broken.push(format!("{package} does not take the workspace's lints"));
        }
        let versions = manifest.lines().filter(|line| line.contains("version = \""));
        broken.extend(versions.map(|line| format!("{package}: {line}")));
    }
    assert_none("one table of versions, one list of lints", &broken);
}

#[test]
fn the_tests_reuse_the_dependencies_of_a_plain_build() {
    let crates = |selection: &[&str]| -> BTreeSet<String> {
        let mut cargo = programs::command(env!("CARGO"));
        cargo.args(["tree", "--locked", "--prefix=none", "--format={p} {f}", "--edges=normal"]);
        let tree =
            programs::output(cargo.args(selection).current_dir(root())).expect("cargo lists the crates");
        tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    };
    let with_tests = crates(&["--workspace", "--edges=dev"]);
    let changed: Vec<String> = crates(&[]).difference(&with_tests).cloned().collect();
    assert_none(
        "the tests add features to these crates; enable them in jepsen/smoke/Cargo.toml too",
        &changed,
    );
}

#[test]
fn every_dependency_has_a_documented_reason() {
    let reasons = fs::read_to_string(root().join("ARCHITECTURE.md")).expect("the document is there");
    let (_, table) = reasons.split_once("\n## Dependencies").expect("the document has the chapter");
    let rows: Vec<&str> =
        table.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next()).collect();
    let mut broken = Vec::new();
    for package in packages() {
        for name in dependencies(&manifest(&package)) {
            if !name.starts_with("cairn-") && !rows.iter().any(|row| row.contains(&format!("`{name}`"))) {
                broken.push(format!("{name}, which {package} uses"));
            }
        }
    }
    assert_none("ARCHITECTURE.md says why each dependency is there", &broken);
}

/// Returns a document's inline code spans.
fn quoted(document: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut in_block = false;
    for line in document.lines() {
        if line.starts_with("```") {
            in_block = !in_block;
        } else if !in_block {
            found.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
    found
}

/// Expands `a/{b,c}.rs` to `a/b.rs` and `a/c.rs`.
fn expanded(path: &str) -> Vec<String> {
    match path.split_once('{').and_then(|(before, rest)| Some((before, rest.split_once('}')?))) {
        Some((before, (names, after))) => {
            names.split(',').map(|name| format!("{before}{name}{after}")).collect()
        }
        None => vec![path.to_owned()],
    }
}

#[test]
fn the_documents_name_only_existing_files_and_functions() {
    let sources = all_sources();
    let text: String = sources.values().map(String::as_str).collect();
    let words: BTreeSet<&str> = text.split(|c| !is_word(c)).collect();
    let packages = packages();
    let mut wrong = Vec::new();
    let mut documents = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"].map(str::to_owned).to_vec();
    for directory in ["docs/internals", "papers"] {
        let entries = fs::read_dir(root().join(directory)).expect("the directory exists").flatten();
        let entries =
            entries.filter(|entry| entry.path().extension().is_some_and(|extension| extension == "md"));
        documents.extend(entries.map(|entry| format!("{directory}/{}", entry.file_name().display())));
    }
    for document in documents {
        let read = fs::read_to_string(root().join(&document)).expect("the document is there");
        for name in quoted(&read) {
            let in_package = packages.iter().any(|package| name.starts_with(&format!("{package}/")));
            let exists = if name.ends_with(".rs") || in_package {
                expanded(&name).iter().all(|path| {
                    root().join(path).exists()
                        || sources.keys().any(|file| file.ends_with(&format!("/{path}")))
                })
            } else if name.contains(['_', ':']) && name.chars().all(|c| is_word(c) || c == ':') {
                name.split("::").all(|part| part.is_empty() || words.contains(part))
            } else {
                true
            };
            if !exists {
                wrong.push(format!("{document}: {name}"));
            }
        }
    }
    assert_none("the documents name files and functions that exist", &wrong);
}

#[test]
fn the_core_depends_on_its_inputs_alone() {
    let found = places(&sources("core"), &NOT_DETERMINISTIC);
    assert_none("the core does no IO and reads no clock, no environment and no randomness", &found);
}

#[test]
fn unsafe_code_is_only_in_the_allocator_and_the_c_bindings() {
    let mut found = Vec::new();
    for (file, text) in all_sources().into_iter().filter(|(file, _)| file != "net/platform/src/x509.rs") {
        for (number, line) in code(&text).lines().enumerate() {
            if line.contains("unsafe(") || line.contains("unsafe {") || line.contains("allow(unsafe_code") {
                found.push(format!("{file}:{}", number + 1));
            }
        }
    }
    assert_eq!(found.len(), 5, "{found:?}");
    for (file, count) in
        [("server/allocator/src/lib.rs", 2), ("net/platform/src/nss.rs", 2), ("net/platform/src/lib.rs", 1)]
    {
        assert_eq!(found.iter().filter(|place| place.starts_with(file)).count(), count, "{found:?}");
    }
}

/// `.ci/macos` finds the calls that this list lacks, except for the syncs, which compile there.
#[test]
fn the_product_is_portable_outside_one_file() {
    let mut product = all_sources();
    product.retain(|file, _| ["net/", "server/"].iter().any(|top| file.starts_with(top)));
    let syncs = places(&product, &["fs::fsync", "unistd::fsync", "fdatasync"]);
    assert_none("only the standard library's syncs are durable on macOS", &syncs);
    product.remove("net/platform/src/linux.rs").expect("the file exists");
    let calls = places(&product, &["os::linux", "fallocate", "fadvise", "set_tcp_notsent_lowat"]);
    assert_none("a call that only Linux has belongs in net/platform, with a fallback", &calls);
}

#[test]
fn the_product_has_no_switch_for_injected_bugs() {
    let mut product = all_sources();
    product.retain(|file, _| ["core/", "net/", "server/"].iter().any(|top| file.starts_with(top)));
    let mut found = places(&product, &["planted"]);
    found.extend(packages().into_iter().filter(|package| manifest(package).contains("planted")));
    assert_none("an injected bug is an edit in sim/bugs, and no part of the product", &found);
}

#[test]
fn the_raft_crate_has_one_owner() {
    const OWNERS: [&str; 3] = ["consensus.rs", "raft_log.rs", "raft_types.rs"];
    let mut sources = all_sources();
    for file in OWNERS {
        sources.remove(&format!("core/src/node/{file}")).expect("the owners exist");
    }
    assert_none(
        "raft's node belongs to `Consensus`, which hides its types",
        &places(&sources, &["raft::", "eraftpb::", "protobuf::", "slog::", "RawNode"]),
    );
}

#[test]
fn only_the_wiring_sees_the_node() {
    let mut files = sources("core/src/node");
    files.retain(|file, _| !file.contains("/tests"));
    let module = code(&files.remove("core/src/node/mod.rs").expect("the module exists"));
    assert!(!module.contains("impl Node"), "the node's methods belong to the wiring");
    files.retain(|file, _| !file.contains("/wiring/"));
    assert_none(
        "a component reads `Replica` and returns decisions",
        &places(&files, &["Node", "mut Replica"]),
    );
}

/// The fields of `Replicated` are private, so the compiler prevents direct changes. This test finds code that
/// bypasses them by opening a part of the state or writing to a table.
#[test]
fn replicated_state_has_one_owner() {
    let mut node = sources("core/src/node");
    node.retain(|file, _| !file.contains("/tests"));
    let mut others = all_sources();
    others.retain(|file, _| !file.starts_with("core/") && !file.starts_with("benches/"));
    // Model tests check each part of the state on its own.
    others.retain(|file, _| !file.starts_with("proptests/tests/models/"));
    // These files replace a node, and change the state only through commands.
    for file in ["sim/src/migration/site.rs", "sim/src/tenants/ledger.rs"] {
        others.remove(file).expect("the file exists");
    }
    let opened = ["Store::open", "Lessor::new", "V2Store::load", "Auth::load", "Cluster::load"];
    let mut found = places(&node, &opened);
    found.extend(places(&node, &["Table"]));
    found.extend(places(&others, &["Replicated", "Lessor", "V2Store"]));
    assert_none("replicated state is changed by commands, in `core/src/state`", &found);
}

/// Only a `Handle` can act as the member, so code that serves clients must not use that type.
#[test]
fn clients_reach_the_member_through_admission_only() {
    for folder in ["net/src/http", "net/src/routes", "net/src/service", "server/src/top", "server/src/ui"] {
        let mut sources = sources(folder);
        sources.retain(|file, _| !file.contains("/tests"));
        assert!(!sources.is_empty(), "{folder}");
        assert_none("handlers use a ClientHandle", &places(&sources, &["Handle", "Caller"]));
    }
}

#[test]
fn only_net_and_clients_use_protobuf_types() {
    for package in ["core", "server/src", "sim"] {
        let mut sources = sources(package);
        // A test may be a client. The simulation's guest and the lab's examples are clients.
        let is_client = |file: &str| file.starts_with("sim/guest/") || file.starts_with("sim/lab/examples/");
        sources.retain(|file, _| !file.ends_with("/tests.rs") && !is_client(file));
        let found = places(&sources, &["prost::", "cairn_client::proto", "etcdserverpb::"]);
        assert_none("protobuf's types stay in net", &found);
    }
}

#[test]
fn files_are_short_and_have_no_stubs() {
    let sources = all_sources();
    let long = sources.iter().map(|(file, text)| (file, text.lines().count()));
    let long = long.filter(|(_, lines)| *lines > LINES_MAX);
    let long: Vec<String> = long.map(|(file, lines)| format!("{file}: {lines} lines")).collect();
    assert_none("no file is longer than 1,000 lines", &long);

    let mut unfinished = Vec::new();
    for (file, text) in &sources {
        let code = code(text);
        for (number, line) in code.lines().enumerate() {
            if ["#[ignore", "todo!", "unimplemented!"].iter().any(|word| line.contains(word)) {
                unfinished.push(format!("{file}:{}: {}", number + 1, line.trim()));
            }
        }
    }
    assert_none("no test is ignored and no code is a stub", &unfinished);
}

#[test]
fn the_scanner_ignores_comments_and_strings() {
    let text = concat!(
        "//! tokio in a comment\n",
        "let a = \"tokio \\\" tokio\"; /* tokio\n tokio */\n",
        "let b = r#\"tokio \" tokio\"#; let c = '\"';\n",
        "use tokio::sync; // tokio\n",
        "use crate::tokio::x; my_tokio::y(tokio);\n",
        "use std::{fs, io}; let t = time::Instant::now();\n",
    );
    let code = code(text);
    assert_eq!(code.lines().count(), text.lines().count());
    assert_eq!(lines_naming(&code, "tokio::"), [5]);
    assert_eq!(lines_naming(&code, "std::fs"), [7]);
    assert_eq!(lines_naming(&code, "Instant::now"), [7]);
    assert_eq!(lines_naming(&code, "std::net"), [0; 0]);

    let manifest = "[package]\nname = \"x\"\n[dependencies]\na.workspace = true\nb = { x = 1 }\n\
                    [target.'cfg(y)'.dependencies]\nc = \"1\"\n[dev-dependencies.d]\nx = 1\n[lints]\ne = 1\n";
    assert_eq!(dependencies(manifest), ["a", "b", "c", "d"]);
}

/// Returns the code of the programs, without tests and without the files under `owner`.
fn product_outside(owner: &str) -> BTreeMap<String, String> {
    let mut product: BTreeMap<_, _> = ["net", "server"].into_iter().flat_map(sources).collect();
    product.retain(|file, _| !file.starts_with(owner) && !file.contains("tests"));
    for text in product.values_mut() {
        text.truncate(text.find("#[cfg(test)]\nmod tests {").unwrap_or(text.len()));
    }
    product
}

#[test]
fn every_port_has_the_guards_of_its_process() {
    let mut product = product_outside("net/src/listener");
    assert_none(
        "only cairn_net::listener accepts connections",
        &places(&product, &["TcpListener", "UnixListener"]),
    );
    product.remove("server/src/guards.rs");
    let constructors = ["Slots::new", "ListenerOptions::new", "ListenerOptions::for_test"];
    assert_none("connection limits come from server/src/guards.rs", &places(&product, &constructors));
}

#[test]
fn only_the_dialer_opens_connections() {
    let product = product_outside("net/client/src/dial");
    let connects = [
        "TcpStream::connect",
        "TcpStream::connect_timeout",
        "TcpSocket",
        "UnixStream::connect",
        "HttpConnector::new",
        "connect::HttpConnector",
        "build_http",
        "Endpoint::from_shared",
        "Endpoint::from_static",
        "Endpoint::try_from",
        "Channel::builder",
        "Channel::from_shared",
        "Channel::from_static",
        "connect_lazy",
        "connect_with_connector",
        "connect_with_connector_lazy",
    ];
    assert_none("outgoing connections use cairn_client::dial::Dialer", &places(&product, &connects));
}
