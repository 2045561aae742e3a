//! Compares random queries with a plain scan of the documents, and several stores with one.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

const SCHEMA: &str = "PREFIX 1 doc: SCHEMA t TEXT NOSTEM u TEXT NOSTEM WEIGHT 2 g TAG INDEXMISSING n NUMERIC";
const TAGS: [&str; 5] = ["red", "green", "grey", "blue", "black"];

/// Each field has its value and its expiry time.
#[derive(Default)]
struct Document {
    fields: BTreeMap<&'static str, (String, UnixMs)>,
    deadline: Option<UnixMs>,
}

impl Document {
    fn parts(&self, field: &str, separator: char) -> Vec<&str> {
        self.fields.get(field).map_or(Vec::new(), |(value, _)| value.split(separator).collect())
    }

    fn number(&self) -> Option<i64> {
        self.fields.get("n")?.0.parse().ok()
    }

    fn is_indexed(&self) -> bool {
        !self.fields.contains_key("n") || self.number().is_some()
    }
}

/// Some words are frequent, and many share a prefix.
fn word(rng: &mut SmallRng) -> String {
    let end = rng.random_range(1..40u32);
    format!("w{:02}x", rng.random_range(0..end))
}

fn value(field: &str, rng: &mut SmallRng) -> String {
    let count = rng.random_range(1..6u32);
    match field {
        "n" if rng.random_bool(0.05) => "invalid".into(),
        "n" => rng.random_range(-20..20i32).to_string(),
        "g" => Vec::from_iter((0..count / 2 + 1).map(|_| *TAGS.choose(rng).unwrap())).join(","),
        _ => Vec::from_iter((0..count).map(|_| word(rng))).join(" "),
    }
}

/// Changes a document, and returns the command that does the same at `now`.
fn change(all: &mut BTreeMap<String, Document>, keys: u32, now: UnixMs, rng: &mut SmallRng) -> String {
    let key = format!("doc:{}", rng.random_range(0..keys));
    let field = *["t", "u", "g", "n"].choose(rng).unwrap();
    let document = all.entry(key.clone()).or_default();
    let at = now + rng.random_range(1..200);
    match rng.random_range(0..20u32) {
        0 => {
            document.fields.clear();
            format!("DEL\t{key}")
        }
        1 => {
            document.fields.remove(field);
            format!("HDEL\t{key}\t{field}")
        }
        2 => {
            document.deadline = Some(at);
            format!("PEXPIREAT\t{key}\t{at}")
        }
        3 => {
            document.fields.entry(field).and_modify(|it| it.1 = at);
            format!("HPEXPIREAT\t{key}\t{at}\tFIELDS\t1\t{field}")
        }
        _ => {
            let value = value(field, rng);
            document.fields.insert(field, (value.clone(), UnixMs::MAX));
            format!("HSET\t{key}\t{field}\t{value}")
        }
    }
}

fn expire(all: &mut BTreeMap<String, Document>, now: UnixMs) {
    all.retain(|_, document| {
        document.fields.retain(|_, (_, at)| *at > now);
        !document.fields.is_empty() && document.deadline.is_none_or(|at| at > now)
    });
}

type Test = Box<dyn Fn(&Document) -> bool>;

/// A query that means the same in both dialects, and its test.
fn query(depth: u32, rng: &mut SmallRng) -> (String, Test) {
    let first = word(rng);
    let second = word(rng);
    let tag = *TAGS.choose(rng).unwrap();
    let field = *["t", "u"].choose(rng).unwrap();
    let low = rng.random_range(-20..20i64);
    let anywhere =
        |it: &Document, test: &dyn Fn(&&str) -> bool| ["t", "u"].iter().any(|f| it.parts(f, ' ').iter().any(test));
    match rng.random_range(if depth == 0 { 0..7 } else { 0..16u32 }) {
        0 => (first.clone(), Box::new(move |it| anywhere(it, &|word| *word == first))),
        1 => (format!("@{field}:{first}"), Box::new(move |it| it.parts(field, ' ').contains(&&*first))),
        2 => (format!("{}*", &first[..2]), Box::new(move |it| anywhere(it, &|word| word[..2] == first[..2]))),
        3 => (format!("*{}", &first[2..]), Box::new(move |it| anywhere(it, &|word| word[2..] == first[2..]))),
        4 => (
            format!("@{field}:\"{first} {second}\""),
            Box::new(move |it| it.parts(field, ' ').windows(2).any(|pair| pair == [&*first, &*second])),
        ),
        5 => (
            format!("@g:{{{tag}|gre*}}"),
            Box::new(move |it| it.parts("g", ',').iter().any(|own| *own == tag || own.starts_with("gre"))),
        ),
        6 => (
            format!("@n:[({low} {}]", low + 9),
            Box::new(move |it| it.number().is_some_and(|n| low < n && n <= low + 9)),
        ),
        choice => {
            let (a, is_a) = query(depth - 1, rng);
            let (b, is_b) = query(depth - 1, rng);
            match choice {
                7..=9 => (format!("({a}) ({b})"), Box::new(move |it| is_a(it) && is_b(it))),
                10..=12 => (format!("({a})|({b})"), Box::new(move |it| is_a(it) || is_b(it))),
                13 => (format!("({a}) (~({b}))"), is_a),
                _ => (format!("-({a})"), Box::new(move |it| !is_a(it))),
            }
        }
    }
}

fn check(all: &BTreeMap<String, Document>, [one, several]: &mut [Stores; 2], rng: &mut SmallRng) {
    let (text, test) = query(3, rng);
    let head = format!("{text}\tDIALECT\t{}", rng.random_range(1..3u32));
    let found = Vec::from_iter(all.iter().filter(|(_, it)| it.is_indexed() && test(it)));
    let mut ask = |verb, options: &str| {
        let args = split(&format!("{head}\t{options}"));
        let reply = one.query(verb, &args);
        assert_eq!(several.query(verb, &args), reply, "{head} {options}");
        reply
    };
    let reply = ask(Verb::Search, "NOCONTENT\tSORTBY\tn\tLIMIT\t0\t9999");
    let keys = Vec::from_iter(reply.trim_matches(['[', ']']).split(' ').skip(1));
    assert_eq!(BTreeSet::from_iter(keys.iter().copied()), found.iter().map(|it| it.0.as_str()).collect(), "{head}");
    assert!(keys.len() == found.len() && keys.is_sorted_by_key(|key| all[*key].number().unwrap_or(i64::MAX)));
    let numbers = Vec::from_iter(found.iter().filter_map(|it| it.1.number()));
    if !numbers.is_empty() {
        let expected = format!("[1 {{count={} sum={}}}]", found.len(), numbers.iter().sum::<i64>());
        let steps = "GROUPBY\t0\tREDUCE\tCOUNT\t0\tAS\tcount\tREDUCE\tSUM\t1\t@n\tAS\tsum";
        assert_eq!(ask(Verb::Aggregate, steps), expected, "{head}");
    }
    let scorer = ["BM25STD", "BM25", "TFIDF"].choose(rng).unwrap();
    let ranked = ask(Verb::Search, &format!("WITHSCORES\tSCORER\t{scorer}\tLIMIT\t2\t5"));
    assert!(ranked.starts_with(&format!("[{}", found.len())), "{ranked}");
    ask(Verb::Aggregate, "GROUPBY\t1\t@g\tREDUCE\tTOLIST\t1\t@n\tSORTBY\t2\t@g\tDESC\tLIMIT\t1\t3");
}

#[test]
fn random_queries_match_a_scan_on_one_store_and_on_several() {
    // The larger runs have lists of several chunks.
    let sizes: &[(u32, u32)] = if cfg!(unoptimized) { &[(30, 300)] } else { &[(30, 600), (900, 9_000)] };
    for (seed, (keys, steps)) in (0..6).zip(sizes.iter().cycle()) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut all = BTreeMap::new();
        let mut stores = [1, 3].map(|count| Stores::new(count, SCHEMA));
        for step in 0..*steps {
            let now = stores[0].now + 1;
            expire(&mut all, now);
            let command = split(&change(&mut all, *keys, now, &mut rng));
            for stores in &mut stores {
                stores.run(&command);
            }
            expire(&mut all, now);
            // The index is built from the keys of the first steps.
            if step > steps / 4 && step % (steps / 60) == 0 {
                check(&all, &mut stores, &mut rng);
            }
        }
        let store = &mut stores[0].all[0];
        while store.maintain_indexes(T0 + u64::from(*steps)) {}
        assert_eq!(store.verify_indexes(), 1);
    }
}

#[test]
fn removed_documents_leave_no_memory_behind() {
    let mut stores = Stores::new(1, SCHEMA);
    let mut rng = SmallRng::seed_from_u64(0);
    let bytes = [0, 1].map(|round| {
        stores.query(Verb::Search, &split("*"));
        for n in 0..600 {
            stores.run(&split(&format!("HSET\tdoc:{{0}}{n}\tt\t{} unique{round}x{n}\tg\t{n}\tn\t{n}", word(&mut rng))));
        }
        assert!(stores.all[0].data.search.bytes > 100_000);
        for n in 0..600 {
            stores.run(&split(&format!("DEL\tdoc:{{0}}{n}")));
        }
        check_accounts(&mut stores.all[0]);
        stores.all[0].data.search.bytes
    });
    assert!(bytes[0] == bytes[1] && bytes[0] < 1_000, "{bytes:?}");
}
