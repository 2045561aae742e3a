//! Source rules, each a function from a file to its violations.

use crate::source::{Source, block_end, mentions, word_at};

/// A violation: the 1-based line number and the reason.
pub(crate) struct Violation(pub(crate) usize, pub(crate) String);

fn violation(line: usize, why: impl Into<String>) -> Violation {
    Violation(line, why.into())
}

/// Top-level modules by layer, lowest first. A module may import only from lower layers.
const LAYERS: [&[&str]; 10] = [
    &["base"],
    &["config", "types"],
    &["protocol"],
    &["commands"],
    &["script", "jobs", "search"],
    &["storage", "cluster", "access"],
    &["net", "disk"],
    &["actors", "client"],
    &["admin", "options", "telemetry"],
    &["bin", "fuzzing"],
];
const CORES_TOP: usize = 5;
const IO_LAYER: usize = 6;
const INTERFACE_LAYER: usize = 8;
/// Blank lines and comments do not count.
const FUNCTION_LINES_MAX: usize = 100;

/// Returns the top-level module of a file in `src`, or `None` for `lib.rs`.
fn top_module(path: &str) -> Option<&str> {
    let inside = path.strip_prefix("src/")?;
    let first = inside.split('/').next()?;
    (inside != "lib.rs").then(|| first.trim_end_matches(".rs"))
}

fn layer(top_module: &str) -> Option<usize> {
    LAYERS.iter().position(|modules| modules.contains(&top_module))
}

fn layer_of(source: &Source) -> Option<usize> {
    top_module(&source.path).and_then(layer)
}

pub(crate) fn imports_go_down(source: &Source) -> Vec<Violation> {
    let Some(own) = top_module(&source.path).filter(|_| !source.is_deprecated()) else { return vec![] };
    let Some(own_layer) = layer(own) else {
        return vec![violation(1, format!("module `{own}` has no layer: assign one in tests/tidy/rules.rs"))];
    };
    let mut violations = Vec::new();
    let mut check = |line: usize, target: &str| {
        let forbidden = match layer(target) {
            Some(layer) => target != own && layer >= own_layer,
            None => target.chars().next().is_some_and(char::is_lowercase),
        };
        if forbidden {
            violations.push(violation(line, format!("`{own}` may not import `{target}`: imports go to lower layers")));
        }
    };
    // In a program, `crate` is the program itself.
    let crate_names: &[&str] = if own == "bin" { &["trellis"] } else { &["crate"] };
    for (line, path) in source.imports() {
        let mut segments = path.split("::");
        if crate_names.contains(&segments.next().unwrap_or_default()) {
            check(line, segments.next().unwrap_or_default().trim());
        }
    }
    for (i, line) in source.code.iter().enumerate().filter(|(_, line)| word_at(line, "use").is_none()) {
        for name in crate_names {
            for (at, _) in line.match_indices(&format!("{name}::")).filter(|(at, _)| mentions(&line[*at..], name)) {
                let target = line[at + name.len() + 2..].split(|c: char| !c.is_alphanumeric() && c != '_').next();
                check(i + 1, target.unwrap_or_default());
            }
        }
    }
    violations.extend(leaves_by_super(source));
    violations
}

/// Finds `super` paths that leave the top-level module and would evade the layer check.
fn leaves_by_super(source: &Source) -> Vec<Violation> {
    let inside = source.path.trim_start_matches("src/").trim_end_matches(".rs").trim_end_matches("/mod");
    let depth = inside.split('/').count();
    let climbs = |i: usize, line: &str| {
        let supers = (1..8).take_while(|n| line.contains(&"super::".repeat(*n))).count();
        let nested = usize::from(source.is_test[i] && !source.path.ends_with("/tests.rs"));
        supers > 0 && supers >= depth + nested
    };
    let lines = source.code.iter().enumerate().filter(|(i, line)| climbs(*i, line));
    lines.map(|(i, _)| violation(i + 1, "`super` leaves the top-level module: use a path from `crate`")).collect()
}

/// A restricted path, a predicate for the files that may use it, and the reason.
type Restriction = (&'static str, fn(&Source) -> bool, &'static str);

fn only(source: &Source, restrictions: &[Restriction]) -> Vec<Violation> {
    let barred = restrictions.iter().filter(|(_, may, _)| source.path.starts_with("src/") && !may(source));
    barred
        .flat_map(|(name, _, why)| source.naming(name).map(move |line| violation(line, format!("`{name}`: {why}"))))
        .collect()
}

fn in_module(source: &Source, name: &str) -> bool {
    top_module(&source.path) == Some(name)
}

/// The load generator is exempt from the socket rules because it never runs in the simulator.
fn in_generator(source: &Source) -> bool {
    source.path.starts_with("src/bin/trellis-bench/")
}

pub(crate) fn frameworks_stay_in_their_modules(source: &Source) -> Vec<Violation> {
    let has_sockets: fn(&Source) -> bool = |s| in_module(s, "net") || in_generator(s);
    only(
        source,
        &[
            ("actix", |s| in_module(s, "actors"), "only src/actors may use actix"),
            ("actix_rt", |s| in_module(s, "actors"), "only src/actors may use actix"),
            ("actix_web", |s| in_module(s, "admin"), "only src/admin may use actix-web"),
            ("postcard", |s| in_module(s, "protocol"), "only src/protocol may use postcard"),
            ("tokio::net", |s| in_module(s, "net"), "sockets come from src/net, which the simulator replaces"),
            ("std::net::TcpStream", has_sockets, "sockets come from src/net, which the simulator replaces"),
            ("std::net::TcpListener", has_sockets, "sockets come from src/net, which the simulator replaces"),
            ("mio", in_generator, "sockets come from src/net, which the simulator replaces"),
            ("std::net::UdpSocket", |s| in_module(s, "net"), "sockets come from src/net, which the simulator replaces"),
            ("tokio", |s| layer_of(s).is_none_or(|f| f >= IO_LAYER), "the cores and below do no I/O"),
            ("clap", |s| layer_of(s).is_none_or(|f| f >= INTERFACE_LAYER), "arguments are parsed in the top layers"),
        ],
    )
}

pub(crate) fn one_place_reads_clocks(source: &Source) -> Vec<Violation> {
    const CLOCKS: [&str; 3] = ["src/actors/runtime/clock.rs", "src/client/clock.rs", "src/bin/trellis-bench/clock.rs"];
    let clock = |s: &Source| CLOCKS.contains(&s.path.as_str());
    let why = "read the time through the clock.rs of the node, the client or the load generator";
    only(
        source,
        &[
            ("std::time::Instant", clock, why),
            ("std::time::SystemTime", clock, why),
            ("SystemTime::now", clock, why),
            ("Instant::now", clock, why),
            ("tokio::time::Instant::now", clock, why),
        ],
    )
}

pub(crate) fn cores_draw_no_randomness(source: &Source) -> Vec<Violation> {
    let why = "cores take randomness as an argument: same seed, same run";
    let above: fn(&Source) -> bool = |s| layer_of(s).is_none_or(|f| f > CORES_TOP);
    only(
        source,
        &[
            ("rand::rng", above, why),
            ("rand::random", above, why),
            ("Uuid::new_v4", above, why),
            ("uuid::Uuid::new_v4", above, why),
            ("RandomState::new", above, why),
            ("foldhash::fast::RandomState", above, why),
        ],
    )
}

pub(crate) fn no_iteration_order_reaches_a_decision(source: &Source) -> Vec<Violation> {
    if !in_module(source, "storage") && !in_module(source, "cluster") {
        return vec![];
    }
    let has_comment = |line: usize| {
        let here = !source.comments[line - 1].trim().is_empty();
        here || line > 1 && !source.comments[line - 2].trim().is_empty()
    };
    let names = ["std::collections::HashMap", "std::collections::HashSet"];
    let lines = names.iter().flat_map(|name| source.naming(name)).filter(|line| !has_comment(*line));
    lines
        .map(|line| {
            violation(line, "std's hash order differs in each run: use an ordered map, or say in a comment why not")
        })
        .collect()
}

pub(crate) fn files_have_headers(source: &Source) -> Vec<Violation> {
    let first = source.raw.first().map_or("", String::as_str);
    if first.starts_with("//! ") && first.len() > 20 {
        vec![]
    } else {
        vec![violation(1, "start the file with a `//!` comment that states its purpose")]
    }
}

pub(crate) fn functions_are_short(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (i, line) in source.code.iter().enumerate() {
        // `fn(u8)` is a type and has no body.
        let declares = word_at(line, "fn").is_some_and(|at| line[at + 2..].starts_with(' '));
        let Some(end) = declares.then(|| block_end(&source.code, i)).flatten() else { continue };
        let lines = source.code[i..=end].iter().filter(|code| !code.trim().is_empty()).count();
        if lines > FUNCTION_LINES_MAX {
            let why = format!("a function has at most {FUNCTION_LINES_MAX} lines of code, this has {lines}");
            violations.push(violation(i + 1, why));
        }
    }
    violations
}

/// Clippy has no lint for `let (a, b) = (x, y);`. A tuple that a function or a branch returns may be destructured.
pub(crate) fn one_binding_for_each_let(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (i, line) in source.code.iter().enumerate() {
        if !line.trim_start().starts_with("let (") {
            continue;
        }

        let rest = source.code[i..].concat();
        if rest.split_once('=').is_some_and(|(_, value)| is_tuple_statement(value.trim_start())) {
            violations.push(violation(i + 1, "give each value its own `let`"));
        }
    }
    violations
}

/// Returns true if `code` starts with an expression in parentheses that ends its statement.
fn is_tuple_statement(code: &str) -> bool {
    let mut depth = 0;
    for (at, character) in code.char_indices() {
        match character {
            '(' => depth += 1,
            _ if depth == 0 => return false,
            ')' if depth == 1 => return code[at..].starts_with(");"),
            ')' => depth -= 1,
            _ => {}
        }
    }
    false
}

/// Clippy's `needless_for_each` finds only a closure with a block, called directly on `iter()`.
pub(crate) fn effects_use_loops(source: &Source) -> Vec<Violation> {
    let is_effect = |line: &str| line.contains(".for_each(") && !line.contains(".for_each(drop)");
    let lines = source.code.iter().enumerate().filter(|(_, line)| is_effect(line));
    lines.map(|(i, _)| violation(i + 1, "cause effects with `for` or `if let`")).collect()
}

pub(crate) fn no_bare_unwrap(source: &Source) -> Vec<Violation> {
    let lines = source.code.iter().enumerate().filter(|(i, line)| !source.is_test[*i] && line.contains(".unwrap()"));
    lines.map(|(i, _)| violation(i + 1, "outside tests: `expect(\"why it holds\")` or an error")).collect()
}

pub(crate) fn nothing_is_left_unfinished(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (i, line) in source.code.iter().enumerate() {
        let macros = ["todo", "unimplemented", "dbg"].into_iter();
        let called =
            macros.filter(|name| word_at(line, name).is_some_and(|at| line[at + name.len()..].starts_with('!')));
        violations.extend(called.map(|name| violation(i + 1, format!("`{name}!` is unfinished work"))));
        if line.contains("#[ignore") {
            violations.push(violation(i + 1, "tests must not be ignored"));
        }
        let marks =
            ["FIXME", "TODO", "XXX", "HACK"].into_iter().filter(|mark| word_at(&source.comments[i], mark).is_some());
        violations.extend(marks.map(|mark| violation(i + 1, format!("{mark}: do it, or write an issue"))));
    }
    violations
}

pub(crate) fn no_thread_sleep(source: &Source) -> Vec<Violation> {
    // These programs stand for users' applications.
    let is_checked = !source.path.starts_with("tests/clients/");
    let lines = source.code.iter().enumerate().filter(|(_, line)| is_checked && line.contains("thread::sleep"));
    let why = "a sleep makes a test slow or flaky and blocks an arbiter: wait for an event";
    lines.map(|(i, _)| violation(i + 1, why)).collect()
}

/// Without `biased;`, Tokio polls branches in a random order that the simulator's seed does not control.
pub(crate) fn selects_are_biased(source: &Source) -> Vec<Violation> {
    let in_node = ["src/actors/", "src/net/"].iter().any(|top_module| source.path.starts_with(top_module));
    let next = |i: usize| source.code[i + 1..].iter().map(|line| line.trim()).find(|line| !line.is_empty());
    let lines = source.code.iter().enumerate();
    let lines = lines.filter(|(i, line)| in_node && line.contains("select! {") && next(*i) != Some("biased;"));
    lines.map(|(i, _)| violation(i + 1, "start with `biased;` to keep the simulator deterministic")).collect()
}

pub(crate) fn no_machine_paths(source: &Source) -> Vec<Violation> {
    // Built at run time, so that this file passes the rule.
    let roots = ["home", "root", "Users", "work"].map(|root| format!("/{root}/"));
    let named = |line: &str| roots.iter().any(|root| line.contains(root.as_str()));
    let lines = source.raw.iter().enumerate().filter(|(_, line)| named(line));
    lines.map(|(i, _)| violation(i + 1, "machine-specific path")).collect()
}

pub(crate) fn no_vague_names(source: &Source) -> Vec<Violation> {
    let why = |word: &str| format!("`{word}` is too vague: name the responsibility");
    let stem = source.path.trim_end_matches(".rs");
    let mut violations: Vec<Violation> =
        stem.split('/').filter_map(vague).map(|word| violation(1, why(word))).collect();
    for (i, line) in source.code.iter().enumerate() {
        for keyword in ["mod", "struct", "enum", "trait", "type", "fn"] {
            let Some(at) = word_at(line, keyword) else { continue };
            let name = line[at + keyword.len()..].trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next();
            violations.extend(name.and_then(vague).map(|word| violation(i + 1, why(word))));
        }
    }
    violations
}

/// The vague word in a snake- or camel-case name.
fn vague(name: &str) -> Option<&'static str> {
    let mut words = String::new();
    for c in name.chars() {
        if c.is_uppercase() {
            words.push('_');
        }
        words.extend(c.to_lowercase());
    }
    let vague = ["util", "utils", "helper", "helpers", "manager", "common", "misc"];
    vague.into_iter().find(|word| words.split('_').any(|part| part == *word))
}
