//! The reply to `FT.INFO`. Libraries read the definition and the attributes by position.

use bytes::Bytes;

use super::definition::{Definition, Field, Kind};
use super::exchange::Status;
use super::reply::map;
use super::text::Language;
use crate::base::reply::Wire;
use crate::protocol::resp::value::Value;
use crate::types::collection::CollectionType;

const MIB: f64 = (1 << 20) as f64;

fn text(text: &[u8]) -> Value {
    Value::Bulk(Bytes::copy_from_slice(text))
}

fn words(words: &[&'static str]) -> Vec<Value> {
    words.iter().copied().map(Value::simple).collect()
}

fn rule(definition: &Definition) -> Value {
    let key_type = if definition.key_type == CollectionType::Json { "JSON" } else { "HASH" };
    let prefixes = Value::Array(definition.prefixes.iter().map(|prefix| text(prefix)).collect());
    let mut entries = vec![("key_type", Value::simple(key_type)), ("prefixes", prefixes)];

    if let Some(filter) = &definition.filter {
        entries.push(("filter", text(&filter.text)));
    }
    if definition.language != Language::default() {
        entries.push(("default_language", Value::simple(definition.language.name())));
    }
    entries.push(("default_score", Value::Double(definition.score)));
    if let Some(path) = &definition.score_field {
        entries.push(("score_field", text(&path.text)));
    }
    entries.push(("indexes_all", Value::simple("false")));
    map(entries)
}

fn attribute(field: &Field, wire: Wire) -> Value {
    let mut entries = vec![
        ("identifier", text(&field.path.text)),
        ("attribute", text(&field.name)),
        ("type", Value::simple(field.kind.name())),
    ];

    match field.kind {
        Kind::Text { weight, .. } => entries.push(("WEIGHT", Value::Double(weight))),
        Kind::Tag { separator } => entries.push(("SEPARATOR", text(separator.as_slice()))),
        Kind::Vector(spec) => {
            let [algorithm, element, metric] = spec.names().map(Value::simple);
            let int = |number: usize| Value::Int(number as i64);
            entries.extend([("algorithm", algorithm), ("data_type", element), ("dim", int(spec.dimensions))]);
            entries.push(("distance_metric", metric));
            if let Some(graph) = spec.graph {
                entries.extend([("M", int(graph.degree)), ("ef_construction", int(graph.ef_construction))]);
                entries.push(("ef_runtime", int(graph.ef_runtime)));
            }
        }
        Kind::Numeric | Kind::Geo => {}
    }

    let flags = words(&field.flag_names());
    if wire == Wire::Resp2 {
        let pairs = entries.into_iter().flat_map(|(name, value)| [Value::simple(name), value]);
        return Value::Array(pairs.chain(flags).collect());
    }
    entries.push(("flags", Value::Array(flags)));
    map(entries)
}

pub(crate) fn describe(definition: &Definition, status: &Status, wire: Wire) -> Value {
    let count = |count: u64| Value::Int(count as i64);
    let ratio = |part: u64, whole: u64| Value::Double(part as f64 / whole.max(1) as f64);
    let megabytes = |bytes: u64| Value::Double(bytes as f64 / MIB);
    let term_bytes = status.bytes - status.document_bytes - status.vector_bytes;

    let mut entries = vec![
        ("index_name", text(definition.name.as_bytes())),
        ("index_options", Value::Array(words(&definition.options))),
        ("index_definition", rule(definition)),
        ("attributes", Value::Array(definition.fields.iter().map(|field| attribute(field, wire)).collect())),
        ("num_docs", count(status.documents)),
        // The numbers of deleted documents are used again.
        ("max_doc_id", count(status.documents)),
        ("num_terms", count(status.terms)),
        ("num_records", count(status.postings)),
        ("inverted_sz_mb", megabytes(term_bytes)),
        ("vector_index_sz_mb", megabytes(status.vector_bytes)),
        ("doc_table_size_mb", megabytes(status.document_bytes)),
        ("total_index_memory_sz_mb", megabytes(status.bytes)),
        ("records_per_doc_avg", ratio(status.postings, status.documents)),
        ("bytes_per_record_avg", ratio(term_bytes, status.postings)),
        ("hash_indexing_failures", count(status.failures)),
        ("indexing", count(status.share_done().is_some().into())),
        ("percent_indexed", Value::Double(status.share_done().unwrap_or(1.0))),
        ("vectors_waiting", count(status.waiting_vectors)),
    ];

    // Libraries expect these, but they describe structures that only Redis has.
    let absent = "offset_vectors_sz_mb sortable_values_size_mb key_table_size_mb \
                  offsets_per_term_avg offset_bits_per_record_avg";
    entries.extend(absent.split_ascii_whitespace().map(|name| (name, Value::Double(0.0))));

    if !definition.stop_words.are_default {
        let stop_words = definition.stop_words.words.iter().map(|word| text(word));
        entries.push(("stopwords_list", Value::Array(stop_words.collect())));
    }

    let failure = status.last_failure.as_ref();
    let errors = vec![
        ("indexing failures", count(status.failures)),
        ("last indexing error", text(failure.map_or("N/A", |failure| &failure.reason).as_bytes())),
        ("last indexing error key", text(failure.map_or(b"N/A", |failure| &failure.key))),
        ("background indexing status", Value::simple(if status.lacks_memory { "OOM failure" } else { "OK" })),
    ];
    entries.push(("Index Errors", map(errors)));
    map(entries)
}
