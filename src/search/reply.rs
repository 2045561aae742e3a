//! Merges the stores' replies, and shapes the result as Redis 8 does in RESP2 and RESP3.

use bytes::Bytes;

use super::cursors::Page;
use super::datum::{Datum, Fields, format_number};
use super::exchange::{Hit, Reply};
use super::limits::Budget;
use super::plan::{CursorOptions, Listing, Output, Plan};
use super::top::Top;
use crate::base::error::ErrorText;
use crate::base::reply::Wire;
use crate::protocol::resp::value::Value;

pub(crate) enum Merged {
    Reply(Value),
    /// The rows for a new cursor.
    Cursor(Page, CursorOptions),
}

impl Reply {
    /// The number of results in it.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Hits { hits, .. } => hits.len(),
            Self::Rows(partial) => partial.len(),
            _ => 0,
        }
    }
}

impl Plan {
    pub(crate) fn merge(&self, replies: Vec<Reply>, wire: Wire, budget: &Budget<'_>) -> Result<Merged, ErrorText> {
        match &self.output {
            Output::Hits(listing) => {
                let (total, hits) = merge_hits(listing, self.nearest(), replies);
                Ok(Merged::Reply(hits_reply(listing, total, hits, wire)))
            }
            Output::Rows(pipeline, cursor) => {
                let partials = replies.into_iter().filter_map(|reply| match reply {
                    Reply::Rows(partial) => Some(partial),
                    _ => None,
                });
                let (total, rows) = pipeline.finish(partials.collect(), budget)?;

                Ok(match cursor {
                    Some(options) => Merged::Cursor(Page { total, rows, cursor: 0 }, *options),
                    None => Merged::Reply(rows_reply(total, rows, wire)),
                })
            }
        }
    }
}

/// The keys in the replies to `FT.SEARCH`, and the number of all matches.
pub(crate) fn keys_in(replies: Vec<Reply>) -> (u64, Vec<Bytes>) {
    let (total, hits) = merge_hits(&Listing { count: usize::MAX, ..Listing::default() }, None, replies);
    (total, hits.into_iter().map(|hit| hit.key).collect())
}

fn merge_hits(listing: &Listing, nearest: Option<usize>, replies: Vec<Reply>) -> (u64, Vec<Hit>) {
    let mut matches = 0;
    let mut top = Top::default();
    let mut offset = listing.offset;
    for reply in replies {
        if let Reply::Hits { total, skipped, mut hits } = reply {
            matches += total;
            // A store applies the offset itself only if no other store is queried. Otherwise `skipped` is zero.
            offset = offset.saturating_sub(skipped);
            top.items.append(&mut hits);
        }
    }

    // Each store has sent its own nearest documents. Only the `k` nearest of all are matches.
    if let Some(k) = nearest
        && matches > k as u64
    {
        // A hit has one distance for each vector clause, and `KNN` is always the last clause.
        let knn_rank = |hit: &Hit| (hit.rank.distances.last().cloned(), hit.rank.time, hit.key.clone());
        matches = k as u64;
        top.items = std::mem::take(&mut top).into_sorted(k, &|a, b| knn_rank(a).cmp(&knn_rank(b)));
    }

    let order = |a: &Hit, b: &Hit| listing.order(&a.rank, &b.rank, || (&a.key, &b.key));
    let mut hits = top.into_sorted(offset + listing.count, &order);
    hits.drain(..offset.min(hits.len()));
    (matches, hits)
}

/// A map with fixed names.
pub(super) fn map(entries: Vec<(&'static str, Value)>) -> Value {
    Value::Map(entries.into_iter().map(|(name, value)| (Value::simple(name), value)).collect())
}

fn fields_value(fields: Fields) -> Value {
    Value::Map(fields.into_iter().map(|(name, value)| (Value::Bulk(name), value.into_value())).collect())
}

/// In RESP3 each result is one value, and in RESP2 several.
fn results(total: u64, mut results: Vec<Value>, wire: Wire) -> Value {
    let total = Value::Int(total as i64);
    if wire == Wire::Resp2 {
        results.insert(0, total);
        return Value::Array(results);
    }

    let empty = || Value::Array(Vec::new());
    map(vec![
        ("attributes", empty()),
        ("format", Value::simple("STRING")),
        ("results", Value::Array(results)),
        ("total_results", total),
        ("warning", empty()),
    ])
}

fn push_result(mut parts: Vec<(&'static str, Value)>, wire: Wire, out: &mut Vec<Value>) {
    if wire == Wire::Resp2 {
        out.extend(parts.into_iter().map(|(_, value)| value));
    } else {
        parts.push(("values", Value::Array(Vec::new())));
        out.push(map(parts));
    }
}

fn hits_reply(listing: &Listing, total: u64, hits: Vec<Hit>, wire: Wire) -> Value {
    let mut out = Vec::with_capacity(2 * hits.len() + 1);
    for Hit { key, rank, fields } in hits {
        let mut parts = Vec::with_capacity(5);
        parts.push(("id", Value::Bulk(key)));
        if listing.has_scores {
            parts.push(("score", Value::Double(rank.score)));
        }
        if listing.has_payloads {
            parts.push(("payload", Value::Null));
        }
        if listing.has_sort_keys {
            parts.push(("sortkey", sort_key_value(rank.sort_key)));
        }
        if !listing.omits_content {
            parts.push(("extra_attributes", fields_value(fields)));
        }

        push_result(parts, wire, &mut out);
    }

    results(total, out, wire)
}

fn sort_key_value(sort_key: Datum) -> Value {
    match sort_key {
        Datum::Number(number) => Value::Bulk(format!("#{}", format_number(number)).into()),
        Datum::Text(text) => Value::Bulk([b"$", &text[..]].concat().into()),
        _ => Value::Null,
    }
}

fn rows_reply(total: u64, rows: Vec<Fields>, wire: Wire) -> Value {
    let mut out = Vec::with_capacity(rows.len() + 1);
    for fields in rows {
        push_result(vec![("extra_attributes", fields_value(fields))], wire, &mut out);
    }
    results(total, out, wire)
}

pub(crate) fn page_reply(Page { total, rows, cursor }: Page, wire: Wire) -> Value {
    Value::Array(vec![rows_reply(total, rows, wire), Value::Int(cursor as i64)])
}
