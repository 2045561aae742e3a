//! Tests of search on stores, whose replies are merged as a node merges them.

mod examples;
mod model;
mod vectors;

use std::sync::Arc;

use super::*;
use crate::base::reply::Wire;
use crate::commands::{self, Context, Parsed};
use crate::protocol::resp::value::Value;
use crate::search::{Budget, Corpus, Definitions, Merged, Plan, Reply, Request, Spread, Task, Verb};
use crate::storage::search::{SearchSetup, Searched};

/// Replaces the store's index. See [`Definitions::single`].
pub(super) fn define(store: &mut Store, id: u64, commands: &[&str]) {
    let definitions = Arc::new(Arc::new(Definitions::single(id, commands)).into());
    store.search_setup = Some(SearchSetup { definitions, memory: Arc::default(), linker: Default::default() });
}

/// Arguments are separated by tabs.
fn split(line: &str) -> Vec<Bytes> {
    line.split('\t').map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect()
}

fn show(value: &Value) -> String {
    match value {
        Value::Bulk(text) | Value::Simple(text) => String::from_utf8_lossy(text).into(),
        Value::Int(number) => number.to_string(),
        Value::Double(number) => format!("{number:.6}"),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(show)).join(" ")),
        Value::Map(pairs) => {
            format!("{{{}}}", Vec::from_iter(pairs.iter().map(|(a, b)| format!("{}={}", show(a), show(b)))).join(" "))
        }
        _ => "nil".into(),
    }
}

/// Stores that have every key once.
struct Stores {
    all: Vec<Store>,
    now: UnixMs,
}

impl Stores {
    fn new(count: u32, schema: &str) -> Self {
        let mut all = Vec::from_iter((1..=count).map(|origin| store_of(origin, 0, true)));
        for store in &mut all {
            define(store, 1, &[schema]);
        }
        Self { all, now: T0 }
    }

    fn run(&mut self, args: &[Bytes]) {
        self.now += 1;
        let context = Context { now: self.now, value_bytes_max: 1 << 20 };
        let parsed = commands::parse(&mut args.iter().cloned().collect(), &context);
        let Ok((_, Parsed::Request(commands::request::Request::One(op)))) = parsed else { panic!("{args:?}") };
        let at = usize::from(Partition::of(&op.key).0) % self.all.len();
        self.all[at].execute(
            &op,
            self.now,
            &mut crate::protocol::resp::encode::ReplyBuf::new(Wire::Resp2),
            &mut |_, _| {},
        );
    }

    fn ask(&mut self, revision: u64, task: Task) -> Vec<Reply> {
        let request = Request { revision, task };
        let now = self.now;
        let ask = |store: &mut Store| {
            while store.maintain_indexes(now) {}
            if let Some(item) = store.start_linking(1) {
                item.run();
            }
            let Searched::Reply(reply) = store.search_index(&request, None, now, UnixMs::MAX) else { unreachable!() };
            reply
        };
        self.all.iter_mut().map(ask).collect()
    }

    /// The reply in RESP2, or the error.
    fn query(&mut self, verb: Verb, args: &[Bytes]) -> String {
        let definitions = self.all[0].search_setup.as_ref().unwrap().definitions.load_full();
        let definition = definitions.get(b"index").unwrap();
        let plan = match Plan::parse(definition, verb, args) {
            Ok(plan) => plan,
            Err(error) => return String::from_utf8_lossy(&error.0).into(),
        };
        let mut total = Corpus::default();
        for reply in self.ask(definition.revision, Task::Count(verb, args.to_vec())) {
            if let Reply::Corpus(corpus) = reply {
                total.add(corpus);
            }
        }
        let spread = if self.all.len() == 1 { Spread::OneStore } else { Spread::Stores(Some(total)) };
        let replies = self.ask(definition.revision, Task::Run(verb, args.to_vec(), spread));
        if let Some(Reply::Failed(line)) = replies.iter().find(|reply| matches!(reply, Reply::Failed(_))) {
            return String::from_utf8_lossy(line).into();
        }
        match plan.merge(replies, Wire::Resp2, &Budget::new(&|| false, 1 << 20)) {
            Ok(Merged::Reply(reply)) => show(&reply),
            Ok(Merged::Cursor(..)) => "a cursor".into(),
            Err(error) => String::from_utf8_lossy(&error.0).into(),
        }
    }
}
