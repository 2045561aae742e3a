//! Finds import cycles between the modules of a folder.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{Source, word_at};

/// The location of one reference for each pair of importing and imported module.
type Edges = BTreeMap<(String, String), String>;

/// The child module from which `parent` re-exports each name.
fn re_exports(parent: &[&str], sources: &[Source]) -> BTreeMap<String, String> {
    let own = sources.iter().filter(|source| modules(&source.path) == parent);
    let public = own.flat_map(|it| it.imports().into_iter().filter(|(line, _)| it.code[line - 1].starts_with("pub")));
    let ends = |(_, path): (usize, String)| {
        let (child, rest) = path.trim_start_matches("self::").split_once("::")?;
        let is_child = !["crate", "super"].contains(&child);
        is_child.then(|| (rest.rsplit("::").next().unwrap_or(rest).to_owned(), child.to_owned()))
    };
    public.filter_map(ends).collect()
}

/// The number of leading modules in `scope` that `crate` stands for. Each program in `src/bin` is a crate of its own.
fn crate_root_len(scope: &[&str]) -> usize {
    if scope.starts_with(&["bin"]) { 2 } else { 0 }
}

/// Returns the item of `parent` that `path` names when written in `scope`. Both are module paths below `src`.
fn resolve<'a>(parent: &[&'a str], scope: &[&'a str], path: &'a str) -> Option<&'a str> {
    let mut resolved = scope.to_vec();
    for segment in path.split("::") {
        match segment {
            "crate" => resolved.truncate(crate_root_len(scope)),
            "super" => _ = resolved.pop(),
            "self" => {}
            name => resolved.push(name),
        }
    }
    resolved.strip_prefix(parent)?.first().copied()
}

fn modules(path: &str) -> Vec<&str> {
    let mut modules: Vec<_> = path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').skip(1).collect();
    // A program's `main.rs` is the parent of the files beside it.
    if matches!(modules[..], ["bin", _, "main"]) {
        modules.pop();
    }
    modules
}

/// Collects imports and qualified paths between the children of `folder`, except those of tests and deprecated aliases.
/// A name that the folder re-exports counts for the child that has it.
fn edges(folder: &str, sources: &[Source]) -> Edges {
    let (parent, mut edges) = (modules(folder), Edges::new());
    let re_exports = re_exports(&parent, sources);
    for source in sources.iter().filter(|source| !source.is_deprecated()) {
        let scope = modules(&source.path);
        let Some(&[from, ..]) = scope.strip_prefix(&parent[..]) else { continue };
        let qualified = source.code.iter().zip(1..).flat_map(|(code, line)| {
            let words = code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
            words.filter(|word| word.contains("::")).map(move |word| (line, word.to_owned()))
        });
        for (line, path) in source.imports().into_iter().chain(qualified) {
            let to = resolve(&parent, &scope, &path).map(|name| re_exports.get(name).map_or(name, String::as_str));
            let to = to.filter(|to| to.starts_with(char::is_lowercase) && ![from, "deprecated"].contains(to));
            if let (Some(to), false) = (to, source.is_test[line - 1]) {
                edges.entry((from.into(), to.into())).or_insert_with(|| format!("{}:{line}", source.path));
            }
        }
    }
    edges
}

fn reaches(edges: &Edges, start: &str, goal: &str) -> bool {
    let (mut visited, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(module) = pending.pop() {
        if visited.insert(module) {
            pending.extend(edges.keys().filter(|(from, _)| from == module).map(|(_, to)| to.as_str()));
        }
    }
    visited.contains(goal)
}

/// The imports that are part of a cycle.
fn violations(folder: &str, sources: &[Source]) -> Edges {
    let edges = edges(folder, sources);
    edges.clone().into_iter().filter(|((from, to), _)| reaches(&edges, to, from)).collect()
}

/// `known_cycles.txt` has a line for each module in a cycle, with the siblings that it imports.
#[test]
fn no_import_cycle_is_new() {
    let sources = Source::all(&["src"]);
    let folders: BTreeSet<&str> = sources.iter().filter_map(|source| Some(source.path.rsplit_once('/')?.0)).collect();
    let mut found = BTreeMap::new();
    for folder in folders {
        let imports = violations(folder, &sources).into_iter();
        found.extend(imports.map(|((from, to), location)| ((format!("{folder}/{from}"), to), location)));
    }
    let lines = include_str!("known_cycles.txt").lines().filter_map(|line| line.split_once(": "));
    let known: BTreeSet<_> =
        lines.flat_map(|(from, all)| all.split(' ').map(move |to| (format!("src/{from}"), to.to_owned()))).collect();
    let new: Vec<_> = found.iter().filter(|(import, _)| !known.contains(import)).collect();
    let new: Vec<_> = new.iter().map(|((from, to), location)| format!("{location}: {from} -> {to}")).collect();
    assert!(new.is_empty(), "imports in a cycle:\n{}", new.join("\n"));
    let gone: Vec<_> = known.iter().filter(|import| !found.contains_key(import)).collect();
    assert!(gone.is_empty(), "remove these from known_cycles.txt: {gone:?}");
    for folder in ["src/storage/", "src/commands/", "src/actors/", "src/admin/", "src/bin/"] {
        assert!(!known.iter().any(|(from, _)| from.starts_with(folder)), "{folder} may have no cycle");
    }
}

#[test]
fn parts_of_the_store_do_not_refer_to_it() {
    for source in Source::all(&["src/storage/table", "src/storage/state", "src/storage/observers", "src/storage/write"])
    {
        let line = source.code.iter().position(|code| word_at(code, "Store").is_some());
        assert_eq!(line.map(|index| index + 1), None, "this line of {} refers to `Store`", source.path);
    }
}

/// A path through an alias could hide a cycle or a layer violation.
#[test]
fn actors_use_no_module_aliases() {
    let sources = Source::all(&["src/actors"]);
    let exists = |module: &str| sources.iter().any(|source| modules(&source.path).get(1) == Some(&module));
    let aliased: Vec<_> = edges("src/actors", &sources).into_iter().filter(|((_, to), _)| !exists(to)).collect();
    assert!(aliased.is_empty(), "{aliased:?}");
}

#[test]
fn import_cycles_are_detected() {
    for (text, expected) in [
        ("use crate::actors::a::A;", 3),
        ("use crate::{\n    actors::{a, c},\n};", 3),
        ("fn f() { super::super::b::f() }", 2),
        ("use crate::actors::A;", 3),
        ("use super::a; // crate::actors::a", 0),
        ("#[cfg(test)]\nuse crate::actors::a;", 0),
        ("pub use crate::actors::deprecated::c::*;", 0),
    ] {
        let sources = [
            Source::new("src/actors/mod.rs", "pub use self::a::{A, Other};"),
            Source::new("src/actors/a.rs", "use super::b::B;"),
            Source::new("src/actors/b/mod.rs", "use super::c::C;"),
            Source::new("src/actors/c/inner.rs", text),
        ];
        assert_eq!(violations("src/actors", &sources).len(), expected, "{text}");
    }
}

#[test]
fn a_program_is_a_crate_root() {
    for (text, expected) in [
        ("use crate::a::A;", 2),
        ("fn f() { crate::a::f() }", 2),
        ("use super::super::a::A;", 2),
        ("use crate::A;", 2),
        ("use trellis::a::A;", 0),
    ] {
        let sources = [
            Source::new("src/bin/tool/main.rs", "pub(crate) use self::a::A;"),
            Source::new("src/bin/tool/a.rs", "use crate::b::B;"),
            Source::new("src/bin/tool/b/inner.rs", text),
            Source::new("src/a.rs", "use crate::bin::B;"),
        ];
        assert_eq!(violations("src/bin/tool", &sources).len(), expected, "{text}");
        assert!(violations("src", &sources).is_empty(), "{text}");
    }
}
