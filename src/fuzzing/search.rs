//! The target for search: definitions, queries and expressions, which run on an index of one document.

use std::sync::Arc;

use bytes::Bytes;

use super::store::{NOW, OneKey};
use crate::base::reply::Wire;
use crate::search::{Budget, Definitions, Edit, Plan, Request, Spread, Task, Verb};
use crate::storage::search::{SearchSetup, Searched};

const SCHEMA: &str = "SCHEMA t TEXT INDEXEMPTY u TEXT NOSTEM SORTABLE g TAG INDEXMISSING n NUMERIC p GEO \
                      v VECTOR HNSW 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE";
const RESULT_BYTES_MAX: usize = 1 << 20;

/// Each line of the input is an argument.
pub(super) fn search(input: &[u8]) {
    let args = Vec::from_iter(input.split(|byte| *byte == b'\n').map(Bytes::copy_from_slice));
    _ = Edit::parse("ft.create", &args, 1);
    let mut store = OneKey::new();
    let definitions = Arc::new(Definitions::single(1, &[SCHEMA]));
    let definition = definitions.get(b"index").expect("it is defined").clone();
    store.0.search_setup = Some(SearchSetup {
        definitions: Arc::new(definitions.into()),
        memory: Arc::default(),
        linker: Default::default(),
    });
    while store.0.maintain_indexes(NOW) {}
    store.call("HSET k u aa g x,y n 1.5 p 1,2 v AAAB t", &[b"hello running worlds"]);
    for verb in [Verb::Search, Verb::Aggregate] {
        let Ok(plan) = Plan::parse(&definition, verb, &args) else { continue };
        let request = Request { revision: definition.revision, task: Task::Run(verb, args.clone(), Spread::OneStore) };
        let Searched::Reply(reply) = store.0.search_index(&request, None, NOW, u64::MAX) else { unreachable!() };
        _ = plan.merge(vec![reply], Wire::Resp3, &Budget::new(&|| false, RESULT_BYTES_MAX));
    }
}
