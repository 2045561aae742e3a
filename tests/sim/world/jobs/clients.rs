//! Clients that manage jobs and write keys under hooks.
//!
//! Each job ID and key has one client, which stops changing it after an unknown outcome. Such a change may take effect
//! at any later time, so nothing could be required of the changes after it.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::task::spawn_local;
use tokio::time::timeout;
use trellis::access::handshake::AuthMethod;
use trellis::base::level::Level;
use trellis::net::Net;
use trellis::net::client::Client;
use trellis::protocol::native::{Answer, Ask};

use super::{CRON_PERIOD_MS, HOOKED, ROUTE_TIMEOUT_MS, TRANSIENT};
use crate::world::client::{CONNECT_TIMEOUT, Connection, REQUEST_TIMEOUT, Worker, Workload, now_us};
use crate::world::cluster::EPOCH_MS;
use crate::world::history::Action;
use crate::world::rng::SimRng;
use crate::world::run::READER;

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    Done {
        body: Value,
        at_us: u64,
    },
    NotFound,
    /// The request was not applied.
    Refused,
    Unknown,
}

/// One `PUT` of a job.
#[derive(Debug)]
pub(super) struct Job {
    /// Its payload, which is unique in the run.
    pub(super) meta: Value,
    /// `None` for a cron job.
    pub(super) trigger_ms: Option<u64>,
    pub(super) created: Reply,
    /// The reply to the request that cancelled or replaced it, unless that was refused.
    pub(super) removed: Option<Reply>,
}

async fn sleep_ms(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// Sends an API request to a random node.
pub(crate) async fn request(load: &Workload, rng: &mut SimRng, request: &str) -> Reply {
    if load.targets.borrow().is_empty() {
        return Reply::Refused;
    }
    let (to, start_us) = (rng.pick(&load.targets.borrow()), now_us());
    let connect = Client::connect(Net::Sim, to, (AuthMethod::None, "trellis"), CONNECT_TIMEOUT);
    let Ok(Ok(mut client)) = timeout(CONNECT_TIMEOUT, connect).await else { return Reply::Refused };
    let answer = client.ask(Ask::Admin(request.as_bytes()), |answer| match answer {
        Answer::Admin { status, body } => Some((status, String::from_utf8_lossy(body).into_owned())),
        _ => None,
    });
    // A new hook waits for every member several times, which takes long between distant sites.
    let wait = if request.starts_with("PUT v1/hooks") { 2 * REQUEST_TIMEOUT } else { REQUEST_TIMEOUT };
    let (answer, at_us) = (timeout(wait, answer).await.ok().and_then(Result::ok), now_us());
    let (status, body) = answer.unwrap_or((504, "null".to_owned()));
    load.history.record(&format!("{start_us:>11} {at_us:>11} {to} {} -> {status} {body}", request.replace('\n', " ")));
    let body: Value = serde_json::from_str(&body).expect("replies are JSON");
    match status {
        200 | 201 => Reply::Done { body, at_us },
        404 if request.starts_with("DELETE") => Reply::NotFound,
        400 | 404 | 422 => panic!("a valid request was rejected: {request}: {body}"),
        _ if body["error"]["applied"] == "no" => Reply::Refused,
        _ => Reply::Unknown,
    }
}

/// Creates the routes and hooks.
pub(super) async fn configure(load: Rc<Workload>) {
    let mut rng = SimRng::new(load.seed, "routes");
    let route = |concurrency: u32| {
        json!({
            "type": "http",
            "url": "http://receiver.test/",
            "timeout": format!("{ROUTE_TIMEOUT_MS}ms"),
            "retry": { "attempts": 20, "backoff": "100ms" },
            "concurrency": concurrency,
        })
    };
    // With low concurrency, crashes also hit events that have not been claimed yet.
    'records: for (path, body) in [
        ("routes/jobs", route(rng.pick(&[2, 64]))),
        ("routes/events", route(rng.pick(&[1, 1, 64]))),
        ("hooks/ordinary", json!({ "prefix": HOOKED, "route": "events" })),
        ("hooks/transient", json!({ "prefix": TRANSIENT, "route": "events", "transient": true })),
    ] {
        for _ in 0..20 {
            if let Reply::Done { .. } = request(&load, &mut rng, &format!("PUT v1/{path}\n{body}")).await {
                continue 'records;
            }
            sleep_ms(250).await;
        }
        panic!("cannot create {path} on a healthy cluster");
    }
}

/// Starts clients for new job IDs and keys until the workload stops.
pub(super) async fn work(load: Rc<Workload>, pace_ms: u64) {
    let mut clients = Vec::new();
    for number in (READER + 1..).take_while(|_| !load.stopped.get()) {
        let rng = SimRng::new(load.seed, &format!("script {number}"));
        clients.push(match number % 4 {
            0 => spawn_local(write_hooked(load.clone(), number, rng)),
            2 => spawn_local(write_transient(load.clone(), number, rng)),
            _ => spawn_local(manage_job(load.clone(), number, rng)),
        });
        sleep_ms(pace_ms).await;
    }
    join_all(clients).await;
}

/// Creates a job, and cancels or replaces it up to twice.
async fn manage_job(load: Rc<Workload>, number: usize, mut rng: SimRng) {
    let path = format!("v1/jobs/c{}/j{number}", number % 3);
    let mut current: Option<usize> = None;
    for change in 0..rng.range(1..4) {
        let meta = json!(format!("j{number}.{change}"));
        // Some triggers are in the past.
        let trigger_ms = rng.chance(85).then(|| EPOCH_MS + now_us() / 1_000 + rng.range(0..3_500) - 500);
        let mut body = json!({ "route": "jobs", "meta": meta });
        if let Some(trigger_ms) = trigger_ms {
            body["trigger_ms"] = trigger_ms.into();
        } else {
            body["cron"] = format!("*/{} * * * * *", CRON_PERIOD_MS / 1_000).into();
            body["missed"] = "all".into();
        }
        let cancels = current.is_some() && rng.chance(50);
        let text = if cancels { format!("DELETE {path}\n") } else { format!("PUT {path}\n{body}") };
        let reply = request(&load, &mut rng, &text).await;
        if let Some(old) = current.take_if(|_| reply != Reply::Refused) {
            load.jobs.jobs.borrow_mut()[old].removed = Some(reply.clone());
        }
        if !cancels {
            let mut jobs = load.jobs.jobs.borrow_mut();
            if reply != Reply::Refused {
                current = Some(jobs.len());
            }
            jobs.push(Job { meta, trigger_ms, created: reply.clone(), removed: None });
        }
        sleep_ms(rng.range(1..2_500)).await;
        if reply == Reply::Unknown || load.stopped.get() {
            return;
        }
    }
}

/// Sets a key, then overwrites it, deletes it or lets it expire.
async fn write_hooked(load: Rc<Workload>, number: usize, mut rng: SimRng) {
    let (mut worker, key) = (Worker::new(load.clone(), number, Level::Quorum), format!("{HOOKED}{number}"));
    if worker.execute(key.clone(), Action::Set(format!("v{number}.0"))).await {
        sleep_ms(rng.range(1..1_000)).await;
        let action = match rng.range(0..5) {
            0 => Action::Set(format!("v{number}.1")),
            1 | 2 => Action::Delete,
            _ => Action::SetFor(format!("v{number}.1"), rng.range(200..2_000)),
        };
        worker.execute(key, action).await;
    }
    worker.finish();
}

/// Sets a transient key once or twice, often while the first value is being delivered, and reads it afterwards.
async fn write_transient(load: Rc<Workload>, number: usize, mut rng: SimRng) {
    let mut worker = Worker::new(load, number, Level::Quorum);
    let writes = (0..rng.range(1..3)).map(|n| Action::Set(format!("v{number}.{n}")));
    for action in writes.chain([Action::Get, Action::Get]) {
        if !worker.execute(format!("{TRANSIENT}{number}"), action).await {
            break;
        }
        sleep_ms(rng.range(1..400)).await;
    }
    worker.finish();
}

/// Sends `FLUSHALL` to a random node.
pub(super) async fn flush(load: Rc<Workload>) {
    let to = SimRng::new(load.seed, "flush").pick(&load.targets.borrow());
    let Ok(mut connection) = Connection::open(to, Level::Quorum).await else { return };
    let start_us = now_us();
    let reply = timeout(REQUEST_TIMEOUT, connection.call(&["FLUSHALL"])).await;
    load.history.record(&format!("{start_us:>11} {:>11} FLUSHALL -> {reply:?}", now_us()));
    let end_us = if matches!(reply, Ok(Ok(_))) { now_us() } else { u64::MAX };
    load.jobs.flushes.borrow_mut().push((start_us, end_us));
}
