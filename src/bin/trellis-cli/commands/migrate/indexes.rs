//! Copies the definitions of search indexes, which only `FT.INFO` reveals.

use std::collections::BTreeSet;

use bytes::Bytes;

use trellis::client::Value;

use super::source::Source;
use crate::connection::cluster::Cluster;
use crate::connection::errors::is_unsupported;
use crate::connection::resp::{Args, args, text};
use crate::failure::Failure;
use crate::output::replies::quoted;
use crate::output::terminal::report;

/// The entries of `index_definition` that have one value, and the value that needs no option.
const RULES: [(&str, &str, &str); 7] = [
    ("key_type", "ON", ""),
    ("filter", "FILTER", ""),
    ("default_language", "LANGUAGE", "english"),
    ("language_field", "LANGUAGE_FIELD", "__language"),
    ("default_score", "SCORE", "1"),
    ("score_field", "SCORE_FIELD", "__score"),
    ("payload_field", "PAYLOAD_FIELD", "__payload"),
];

/// The indexes that this migration has created.
#[derive(Default)]
pub(super) struct Indexes(BTreeSet<Bytes>);

impl Indexes {
    /// Makes the cluster's indexes match the source's. Returns each one that is left behind, with the reason.
    pub(super) async fn copy(&mut self, cluster: &Cluster, source: &mut Source) -> Result<Vec<[String; 2]>, Failure> {
        let names = match source.ask(args!["FT._LIST"]).await? {
            Value::Array(names) => BTreeSet::from_iter(names.iter().map(word)),
            refusal if is_unsupported(&refusal) => return Ok(Vec::new()),
            refusal => {
                report(format_args!("warning: cannot list the source's search indexes: {}", text(&refusal)));
                return Ok(Vec::new());
            }
        };

        let mut target = cluster.endpoint.connect().await?;
        let mut left_behind = Vec::new();
        for dropped in self.0.difference(&names) {
            target.pipeline(vec![args!["FT.DROPINDEX", dropped]]).await?;
        }

        for name in names {
            let info = source.ask(args!["FT.INFO", name]).await?;
            let present = creation(&target.pipeline(vec![args!["FT.INFO", name]]).await?[0]);
            let reason = match creation(&info) {
                None => format!("its FT.INFO cannot be read. {}", text(&info)),
                wanted if wanted == present => continue,
                Some(_) if present.is_some() && !self.0.contains(&name) => "another index has its name".to_owned(),
                Some(wanted) => {
                    let create = [args!["FT.CREATE", name], wanted].concat();
                    match &target.pipeline(vec![args!["FT.DROPINDEX", name], create]).await?[1] {
                        refusal @ Value::Error(_) => text(refusal),
                        _ => {
                            report(format_args!("created the search index {}; add any aliases", quoted(&name)));
                            self.0.insert(name);
                            continue;
                        }
                    }
                }
            };
            left_behind.push([format!("search index {}", quoted(&name)), reason]);
        }
        Ok(left_behind)
    }
}

fn word(value: &Value) -> Bytes {
    match value {
        Value::Bulk(text) | Value::Simple(text) => text.clone(),
        Value::Int(number) => number.to_string().into(),
        _ => Bytes::new(),
    }
}

/// The value of a name in a flat list of pairs.
fn entry<'a>(pairs: &'a [Value], name: &str) -> Option<&'a Value> {
    pairs.as_chunks().0.iter().find(|[known, _]| word(known) == name).map(|[_, value]| value)
}

fn list<'a>(pairs: &'a [Value], name: &str) -> Option<&'a [Value]> {
    if let Value::Array(items) = entry(pairs, name)? { Some(items) } else { None }
}

/// The arguments after the name in an `FT.CREATE` that gives this reply to `FT.INFO`.
fn creation(info: &Value) -> Option<Args> {
    let Value::Array(info) = info else { return None };
    let rule = list(info, "index_definition")?;
    let mut command = Vec::new();
    for (name, option, default) in RULES {
        if let Some(value) = entry(rule, name).map(word)
            && value != default
        {
            command.extend(args![option, value]);
        }
    }

    for (option, items) in [("PREFIX", list(rule, "prefixes")), ("STOPWORDS", list(info, "stopwords_list"))] {
        if let Some(items) = items {
            command.extend(args![option, items.len().to_string()].into_iter().chain(items.iter().map(word)));
        }
    }
    command.extend(list(info, "index_options").unwrap_or_default().iter().map(word));

    command.push("SCHEMA".into());
    for attribute in list(info, "attributes")? {
        let Value::Array(attribute) = attribute else { return None };
        let mut words = Vec::from_iter(attribute.iter().map(word));
        // A tag without a separator shows an empty one.
        if let Some(at) = words.windows(2).position(|pair| pair[0] == "SEPARATOR" && pair[1].is_empty()) {
            words.drain(at..at + 2);
        }

        let [_, path, _, name, _, kind, options @ ..] = &words[..] else { return None };
        command.extend(args![path, "AS", name, kind]);
        command.extend(if kind == "VECTOR" { vector_options(options)? } else { options.to_vec() });
    }
    Some(command)
}

/// Turns `algorithm HNSW data_type FLOAT32 dim 2`, which any flags follow, into `HNSW 4 TYPE FLOAT32 dim 2`.
fn vector_options(words: &[Bytes]) -> Option<Args> {
    let [_, algorithm, _, element, rest @ ..] = words else { return None };
    let count = 2 + rest.iter().filter(|word| *word != "INDEXMISSING").count();
    Some([args![algorithm, count.to_string(), "TYPE", element], rest.to_vec()].concat())
}
