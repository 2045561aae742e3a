//! Finds import cycles between the top-level modules of `src/actors`.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::Source;

/// The location of one reference for each pair of importing and imported module.
type Edges = BTreeMap<(String, String), String>;

/// Returns the top-level actor module that `path` names when written in `scope`, a module path below the crate root.
fn resolve<'a>(scope: &[&'a str], path: &'a str) -> Option<&'a str> {
    let mut resolved = scope.to_vec();
    for segment in path.split("::") {
        match segment {
            "crate" => resolved.clear(),
            "super" => _ = resolved.pop(),
            "self" => {}
            name => resolved.push(name),
        }
    }
    match resolved[..] {
        ["actors", module, ..] if module.starts_with(char::is_lowercase) => Some(module),
        _ => None,
    }
}

/// Collects imports and qualified paths, except those of tests and deprecated aliases.
fn edges(sources: &[Source]) -> Edges {
    let mut edges = Edges::new();
    for source in sources {
        let scope: Vec<_> = source.path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').skip(1).collect();
        let ["actors", from, ..] = scope[..] else { continue };
        let qualified = source.code.iter().zip(1..).flat_map(|(code, line)| {
            let words = code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
            words.filter(|word| word.contains("::")).map(move |word| (line, word.to_owned()))
        });
        for (line, path) in source.imports().into_iter().chain(qualified) {
            let is_alias = source.code[line - 1].starts_with("pub use ")
                && source.code[..line - 1].last().is_some_and(|above| above.starts_with("#[deprecated"));
            if let Some(to) = resolve(&scope, &path).filter(|to| *to != from && !is_alias && !source.is_test[line - 1])
            {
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

/// Lists the imports that are part of a cycle, and those that use a module alias, which could hide one.
fn violations(sources: &[Source]) -> Vec<String> {
    let edges = edges(sources);
    let exists = |module: &str| {
        let mut paths = sources.iter().filter_map(|source| source.path.strip_prefix("src/actors/"));
        paths.any(|path| path.split(['/', '.']).next() == Some(module))
    };
    let invalid = edges.iter().filter(|((from, to), _)| !exists(to) || reaches(&edges, to, from));
    invalid.map(|((from, to), location)| format!("{location}: {from} -> {to}")).collect()
}

#[test]
fn actor_modules_have_no_import_cycles() {
    let sources = Source::all(&["src/actors"]);
    assert!(!edges(&sources).is_empty(), "no imports were found");
    let found = violations(&sources);
    assert!(found.is_empty(), "imports in a cycle or through a deprecated module alias:\n{}", found.join("\n"));
}

#[test]
fn import_cycles_are_detected() {
    for (text, expected) in [
        ("use crate::actors::a::A;", 3),
        ("use crate::{\n    actors::{a, c},\n};", 3),
        ("fn f() { super::super::b::f() }", 2),
        ("use crate::actors::alias::A;", 1),
        ("use super::a; // crate::actors::a", 0),
        ("#[cfg(test)]\nuse crate::actors::a;", 0),
        ("#[deprecated]\npub use crate::actors::a::A;", 0),
    ] {
        let sources = [
            Source::new("src/actors/a.rs", "use super::b::B;"),
            Source::new("src/actors/b/mod.rs", "use super::c::C;"),
            Source::new("src/actors/c/inner.rs", text),
        ];
        assert_eq!(violations(&sources).len(), expected, "{text}");
    }
}
