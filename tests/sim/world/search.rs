//! The `search` scenario: hashes under two indexes, one of which keeps changing, in both modes. In any simulation, each
//! store also compares its indexes with ones that it builds from its data.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use trellis::base::level::Level;
use trellis::protocol::resp::value::Value;

use super::client::{Connection, REQUEST_TIMEOUT, Workload, counted};
use super::rng::SimRng;
use super::run::Run;
use super::scenario::Plan;

const KEYS: u64 = 24;
const ATTEMPTS_MAX: usize = 20;
const WORDS: [&str; 5] = ["running", "runs", "red", "green,blue", "a.b"];
/// It also has the registers of the strong clients.
const CREATE: &str = "FT.CREATE main PREFIX 2 doc: s: SCHEMA v NUMERIC t TEXT g TAG \
                      e VECTOR HNSW 6 TYPE FLOAT16 DIM 4 DISTANCE_METRIC L2";
const EDITS: [&str; 4] = [
    "FT.CREATE other PREFIX 1 doc: FILTER @v%2==0 SCHEMA t TEXT",
    "FT.ALTER other SCHEMA ADD g TAG",
    "FT.AGGREGATE other run ADDSCORES GROUPBY 1 @t REDUCE COUNT 0",
    "FT.DROPINDEX other",
];

impl Plan {
    pub(super) fn search(&mut self, seed: u64, rng: &mut SimRng) {
        match seed % 4 {
            0 => self.combine(seed / 4, rng),
            2 => self.cache(seed / 4, rng),
            _ => self.strong_reads(seed, rng),
        }
        self.has_search = true;
    }
}

impl Run {
    pub(super) fn search_keys(&self) -> Vec<String> {
        (0..KEYS).filter(|_| self.plan.has_search && !self.plan.is_strong).map(|n| format!("doc:{n}")).collect()
    }

    pub(super) fn begin_search(&mut self) {
        self.load.strong.reads_by_search.set(true);
        self.run_client(create(self.load.clone()));
        self.spawn(counted(self.load.clone(), work(self.load.clone())));
    }

    pub(super) fn check_search(&mut self) {
        self.run_client(compare_with_scan(self.load.clone()));
        self.failures.extend(self.load.strong.failures.take());
    }
}

async fn send(load: &Workload, rng: &mut SimRng, level: Level, command: &str) -> Option<Value> {
    let targets = load.targets.borrow().clone();
    let (to, words) = ((!targets.is_empty()).then(|| rng.pick(&targets))?, Vec::from_iter(command.split(' ')));
    let call = async { Connection::open(to, level).await?.call(&words).await };
    let reply = timeout(REQUEST_TIMEOUT, call).await.ok().and_then(Result::ok);
    load.history.record(&format!("{to} {command} -> {reply:?}"));
    reply
}

async fn create(load: Rc<Workload>) {
    let mut rng = SimRng::new(load.seed, CREATE);
    for _ in 0..ATTEMPTS_MAX {
        match send(&load, &mut rng, Level::One, CREATE).await {
            Some(Value::Error(text)) if text == "Index already exists" => return,
            _ => sleep(Duration::from_millis(200)).await,
        }
    }
    load.strong.failures.borrow_mut().push("search: the index cannot be created".into());
}

async fn work(load: Rc<Workload>) {
    let mut rng = SimRng::new(load.seed, "search");
    while !load.stopped.get() {
        let (key, id) = (format!("doc:{}", rng.range(0..KEYS)), load.history.next_id());
        let set = format!("HSET {key} v {id} e {id:08} t {} g {}", rng.pick(&WORDS), rng.pick(&WORDS));
        let command = match rng.range(0..24) {
            0..=4 => rng.pick(&EDITS).to_owned(),
            5 => format!("DEL {key}"),
            6 => format!("HDEL {key} g"),
            7 => format!("HSET {key} v invalid"),
            8 => format!("PEXPIRE {key} {}", rng.pick(&[300, 86_400_000])),
            9 => format!("HPEXPIRE {key} 300 FIELDS 1 t"),
            10 => format!("EVAL redis.call('HINCRBY',KEYS[1],'v',1)redis.call('HSET',KEYS[1],'g','red') 1 {key}"),
            _ => set,
        };
        let level = rng.pick(&[Level::One, Level::Quorum]);
        send(&load, &mut rng, level, &command).await;
        sleep(Duration::from_millis(rng.range(1..120))).await;
    }
}

/// The keys that a query finds, and those that it should find.
async fn found_and_expected(load: &Workload, rng: &mut SimRng) -> Option<[BTreeSet<String>; 2]> {
    let mut expected = BTreeSet::new();
    for key in (0..KEYS).map(|n| format!("doc:{n}")) {
        let Value::Array(fields) = send(load, rng, Level::One, &format!("HMGET {key} v g")).await? else { return None };
        if fields[0] != Value::Bulk("invalid".into())
            && ["red", "green,blue"].iter().any(|it| fields[1] == Value::Bulk((*it).into()))
        {
            expected.insert(key);
        }
    }
    let query = "FT.SEARCH main @g:{red|blue} NOCONTENT LIMIT 0 99";
    let Value::Array(reply) = send(load, rng, Level::One, query).await? else { return None };
    let name =
        |key: &Value| if let Value::Bulk(key) = key { String::from_utf8_lossy(key).into() } else { String::new() };
    let found = BTreeSet::from_iter(reply[1..].iter().map(name));
    (reply[0] == Value::Int(found.len() as i64)).then_some([found, expected])
}

/// Keys may still expire, or be evicted, between the scan and the query.
async fn compare_with_scan(load: Rc<Workload>) {
    let (mut rng, mut last) = (SimRng::new(load.seed, "scan"), None);
    for _ in 0..ATTEMPTS_MAX {
        last = found_and_expected(&load, &mut rng).await;
        if last.as_ref().is_some_and(|[found, expected]| found == expected) {
            return;
        }
        sleep(Duration::from_millis(200)).await;
    }
    load.strong.failures.borrow_mut().push(format!("search: the query and the scan differ: {last:?}"));
}
