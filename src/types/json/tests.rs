//! Compares paths and edits with a model that keeps a plain tree.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::document::{Document, is_valid};
use super::number::Precision;
use super::parse::parse;
use super::select::Selector;
use super::text::Member;
use super::{DEPTH_MAX, edit, path};
use crate::base::test_cases::cases;
use crate::types::collection::{Collection, SECTIONS_MAX};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// A scalar as text, or a container. The names in an array are empty.
#[derive(Clone, Debug)]
enum Model {
    Scalar(String),
    Container { is_object: bool, members: Vec<(String, Model)> },
}

impl Model {
    /// Some values are large enough to be split.
    fn random(rng: &mut SmallRng, depth: usize) -> Self {
        if depth == 0 || rng.random_bool(0.25) {
            let long = format!("\"\\\"]{}\"", "x".repeat(rng.random_range(0..700)));
            return Self::Scalar(
                (*["null", "true", "1", "2", "3", "2.0", "-0.5", "\"a\"", &long].choose(rng).unwrap()).into(),
            );
        }
        let is_object = rng.random();
        let len = if depth == 1 && rng.random_bool(0.1) { 250 } else { rng.random_range(0..5) };
        let name = |n: usize| {
            if is_object { NAMES.get(n).map_or(format!("n{n}"), |name| (*name).into()) } else { String::new() }
        };
        Self::Container {
            is_object,
            members: (0..len).rev().map(|n| (name(n), Self::random(rng, depth - 1))).collect(),
        }
    }

    fn members(&self) -> &[(String, Self)] {
        if let Self::Container { members, .. } = self { members } else { &[] }
    }

    fn is_array(&self) -> bool {
        matches!(self, Self::Container { is_object: false, .. })
    }

    fn text(&self) -> String {
        let Self::Container { is_object, members } = self else {
            return if let Self::Scalar(text) = self { text.clone() } else { String::new() };
        };
        let member = |(name, value): &(String, Self)| {
            if *is_object { format!("\"{name}\":{}", value.text()) } else { value.text() }
        };
        let members = members.iter().map(member).collect::<Vec<_>>().join(",");
        if *is_object { format!("{{{members}}}") } else { format!("[{members}]") }
    }

    fn at(&mut self, location: &[usize]) -> &mut Self {
        match (self, location) {
            (Self::Container { members, .. }, [first, rest @ ..]) => members[*first].1.at(rest),
            (value, _) => value,
        }
    }

    fn number(&self) -> Option<f64> {
        self.text().parse().ok()
    }

    /// The locations of this value and all inside it, each before those inside it.
    fn descendants(&self, location: &[usize]) -> Vec<Vec<usize>> {
        let inside =
            self.members().iter().enumerate().flat_map(|(n, (_, it))| it.descendants(&[location, &[n]].concat()));
        std::iter::once(location.to_vec()).chain(inside).collect()
    }

    fn merge(&mut self, patch: &Self) {
        let Self::Container { is_object: true, members: changes } = patch else { return *self = patch.clone() };
        if !matches!(self, Self::Container { is_object: true, .. }) {
            *self = Self::Container { is_object: true, members: Vec::new() };
        }
        let Self::Container { members, .. } = self else { return };
        for (name, change) in changes {
            if change.text() == "null" {
                members.retain(|(known, _)| known != name);
                continue;
            } else if members.iter().all(|(known, _)| known != name) {
                members.push((name.clone(), Self::Scalar("null".into())));
            }
            members.iter_mut().find(|(known, _)| known == name).unwrap().1.merge(change);
        }
    }
}

/// The positions that a step selects in a value.
type Positions = Box<dyn Fn(&Model) -> Vec<usize>>;

fn random_step(rng: &mut SmallRng) -> (String, Positions) {
    let name = *NAMES.choose(rng).unwrap();
    let other = *NAMES.choose(rng).unwrap();
    let start = rng.random_range(-5..5_i64);
    let end = rng.random_range(-5..9_i64);
    let stride = rng.random_range(1..3);
    let position = move |value: &Model, name| value.members().iter().position(|(known, _)| known == name);
    let clamp =
        |index: i64, len: usize| (if index < 0 { index + len as i64 } else { index }).clamp(0, len as i64) as usize;
    let array_len = |value: &Model| if value.is_array() { value.members().len() } else { 0 };
    let filter = |holds: Box<dyn Fn(&Model) -> bool>| -> Positions {
        Box::new(move |value| (0..value.members().len()).filter(|n| holds(&value.members()[*n].1)).collect())
    };
    let field = move |value: &Model, name| value.members()[position(value, name)?].1.number();
    match rng.random_range(0..8) {
        0 => (format!(".{name}"), Box::new(move |value| position(value, name).into_iter().collect())),
        1 => (
            format!("['{name}', \"{other}\"]"),
            Box::new(move |value| [name, other].into_iter().filter_map(|name| position(value, name)).collect()),
        ),
        2 => ("[*]".into(), filter(Box::new(|_| true))),
        3 => (
            format!("[{start},{end}]"),
            Box::new(move |value| {
                [start, end]
                    .map(|at| clamp(at, array_len(value)))
                    .into_iter()
                    .filter(|at| *at < array_len(value))
                    .collect()
            }),
        ),
        4 => (
            format!("[{start}:{end}:{stride}]"),
            Box::new(move |value| {
                (clamp(start, array_len(value))..clamp(end, array_len(value))).step_by(stride).collect()
            }),
        ),
        5 => (
            "[?(@ >= 2 && @ < 3 || @ == true)]".into(),
            filter(Box::new(|it| it.number() == Some(2.0) || it.text() == "true")),
        ),
        6 => (format!("[?@.{name} != 2]"), filter(Box::new(move |it| field(it, name) != Some(2.0)))),
        _ => (
            format!("[?(@.{name} || @ =~ '(?i)^A')]"),
            filter(Box::new(move |it| position(it, name).is_some() || it.text() == "\"a\"")),
        ),
    }
}

fn text_of(collection: &Collection) -> String {
    let document = Document(collection.view());
    String::from_utf8(document.text(document.root())).unwrap()
}

#[test]
fn paths_select_what_the_model_does() {
    let mut selected = 0;
    for seed in 0..u64::from(cases(2_000)) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut model = Model::random(&mut rng, 4);
        let mut text = "$".to_owned();
        let mut expected = vec![Vec::new()];
        for _ in 0..rng.random_range(1..4) {
            let (step, positions) = random_step(&mut rng);
            if rng.random_bool(0.4) {
                text += if step.starts_with('.') { "." } else { ".." };
                expected = expected.iter().flat_map(|location| model.at(location).descendants(location)).collect();
            }
            text += &step;
            let mut inside = |location: &Vec<usize>| {
                Vec::from_iter(positions(model.at(location)).into_iter().map(|n| [location, &[n][..]].concat()))
            };
            expected = expected.iter().flat_map(&mut inside).collect();
        }
        let collection = edit::build(model.text().as_bytes());
        let steps = path::parse(text.as_bytes()).ok().unwrap();
        let document = Document(collection.view());
        assert_eq!(Selector::new(document).locations(&steps).ok().unwrap(), expected, "seed {seed}: {text}");
        for (found, location) in Selector::new(document).values(&steps).ok().unwrap().iter().zip(&expected) {
            assert_eq!(document.text(found.value), model.at(location).text().as_bytes(), "seed {seed}: {text}");
        }
        selected += expected.len();
    }
    assert!(selected > 0);
}

#[test]
fn edits_and_their_deltas_follow_the_model() {
    for seed in 0..u64::from(cases(300)) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut model = Model::random(&mut rng, 4);
        let mut collection = edit::build(model.text().as_bytes());
        let mut replica = collection.clone();
        for step in 0..30 {
            let mut location = model.descendants(&[]).choose(&mut rng).unwrap().clone();
            location.truncate(rng.random_range(0..6));
            let new = Model::random(&mut rng, 2);
            let mut log = Vec::new();
            let text = new.text();
            let editor = &mut collection.edit(Some(&mut log));
            match (model.at(&location), rng.random_range(0..6)) {
                (Model::Container { is_object, members }, 2..) => {
                    let [a, b] = [(); 2].map(|()| rng.random_range(0..=members.len()));
                    let name = if *is_object { format!("s{step}") } else { String::new() };
                    let adds = rng.random_bool(0.7);
                    let range = if *is_object && adds { members.len()..members.len() } else { a.min(b)..a.max(b) };
                    let quoted = if *is_object { format!("\"{name}\"") } else { String::new() };
                    let added =
                        Vec::from_iter(adds.then_some(Member { name: quoted.as_bytes(), value: text.as_bytes() }));
                    edit::splice(editor, &location, range.clone(), &added);
                    members.splice(range, adds.then_some((name, new)));
                }
                (value, 1) => {
                    let patch = edit::build(text.as_bytes());
                    edit::merge(editor, &mut location, Document(patch.view()), Document(patch.view()).root());
                    value.merge(&new);
                }
                (value, _) => {
                    edit::replace(editor, &location, text.as_bytes());
                    *value = new;
                }
            }
            replica.apply_encoded(&log).unwrap();
            assert_eq!(text_of(&collection), model.text(), "seed {seed}, step {step}");
            assert!(is_valid(collection.view()), "seed {seed}, step {step}");
            assert_eq!(replica.view().checksum(), collection.view().checksum(), "seed {seed}, step {step}");
        }
    }
}

#[test]
fn a_damaged_document_is_refused_or_still_valid_json() {
    for seed in 0..u64::from(cases(2_000)) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut collection = edit::build(Model::random(&mut rng, 3).text().as_bytes());
        let section = rng.random_range(0..SECTIONS_MAX) % 3;
        let index = rng.random_range(0..=collection.view().section(section).len());
        let mut key = collection.view().section(section).get(index).map_or(vec![0], |pair| pair.key.to_vec());
        let at = rng.random_range(0..key.len().min(8));
        key[at] = *[0, 1, 2, 0xc0, 0xff, b'"', b'[', b'}'].choose(&mut rng).unwrap();
        collection.edit(None).replace(section, index, &key, b"");
        if is_valid(collection.view()) {
            assert!(parse(text_of(&collection).as_bytes(), None).is_ok(), "seed {seed}");
        }
    }
}

#[test]
fn a_large_document_is_compact_and_a_small_change_has_a_small_delta() {
    let join = |count: usize, member: &dyn Fn(usize) -> String| Vec::from_iter((0..count).map(member)).join(",");
    for (text, path) in [
        (format!("[{}]", join(30_000, &|_| "0".into())), "$[15000]"),
        (format!("{{{}}}", join(20_000, &|n| format!("\"k{n}\":1"))), "$.k777"),
        (format!("{{\"rows\":[{}]}}", join(5_000, &|n| format!("{{\"id\":{n},\"tags\":[\"a\"]}}"))), "$.rows[99].id"),
        (format!("[{}]", join(300, &|_| format!("[{}]", join(300, &|_| "7".into())))), "$[250][-1]"),
    ] {
        let mut collection = edit::build(text.as_bytes());
        let mut log = Vec::new();
        assert!(collection.memory() <= 3 * text.len(), "{path}: {} for {}", collection.memory(), text.len());
        let steps = path::parse(path.as_bytes()).ok().unwrap();
        let location = Selector::new(Document(collection.view())).locations(&steps).ok().unwrap().remove(0);
        edit::replace(&mut collection.edit(Some(&mut log)), &location, b"\"changed\"");
        assert!(log.len() < 100 && text_of(&collection).contains("changed"), "{path}: {}", log.len());
    }
}

#[test]
fn text_becomes_canonical() {
    let canonical =
        |json: &str, precision| parse(json.as_bytes(), precision).map(|it| String::from_utf8(it.text).unwrap());
    for (json, expected) in [
        (r#" { "b" : 1 , "a" : [ ] , "\u0062" : { } } "#, r#"{"b":{},"a":[]}"#),
        (
            "[1, 1.0, 1e2, -0, 1E300, 18446744073709551615, 0.30000000000000004]",
            "[1,1.0,100.0,-0.0,1e300,18446744073709551615,0.30000000000000004]",
        ),
        (r#""\u00e9\/\n\ud83d\ude00""#, "\"\u{e9}/\\n\u{1f600}\""),
    ] {
        assert_eq!(canonical(json, None).unwrap(), expected);
    }
    assert_eq!(canonical("[[1,3.14159],[2.1,null]]", Some(Precision::Half)).unwrap(), "[[1.0,3.14],[2.1,null]]");
    assert!(canonical("[1e6]", Some(Precision::Half)).is_err());
    let nested = |depth: usize| canonical(&("[".repeat(depth) + &"]".repeat(depth)), None);
    assert!(nested(DEPTH_MAX).is_ok() && nested(DEPTH_MAX + 1).is_err() && nested(100_000).is_err());
}

#[test]
fn a_repetition_can_be_repeated() {
    let collection = edit::build(br#"["","v","v1","v12","ab","aab","b","xx","xxx","xxxx"]"#);
    for (pattern, expected) in [
        ("^v(?:[0-9]+)?$", &[1, 2, 3][..]),
        ("^(?:a{2})?b$", &[5, 6]),
        ("^(?:x{2,3})?$", &[0, 7, 8]),
        ("^(?:x{2})+$", &[7, 9]),
        ("^(q|(?:x{2})+)$", &[7, 9]),
    ] {
        let steps = path::parse(format!("$[?(@ =~ '{pattern}')]").as_bytes()).unwrap();
        assert_eq!(
            Selector::new(Document(collection.view())).locations(&steps).unwrap().concat(),
            expected,
            "{pattern}"
        );
    }
}

#[test]
fn patterns_know_unicode() {
    let collection = edit::build("[\"\u{c9}t\u{e9}\",\"a-b\",\"\u{663}\",5]".as_bytes());
    let select = |pattern: &str| {
        let steps = path::parse(format!("$[?(@ =~ '{}')]", pattern.replace('\\', r"\\")).as_bytes()).ok()?;
        Some(Selector::new(Document(collection.view())).locations(&steps).ok()?.concat())
    };
    assert_eq!(select("(?i)^\u{e9}T"), Some(vec![0]));
    assert_eq!(select(r"^\w+$"), Some(vec![0, 2]));
    assert_eq!(select(r"\d|\p{Lu}"), Some(vec![0, 2]));
    assert_eq!(select(r"(?m)(?-u:\b)b$|[#&~ ]"), Some(vec![1]));
    assert_eq!(select("("), Some(vec![]));
    assert_eq!([select(r"\bt"), select("((a{999}){999}){999}")], [None, None]);
}
