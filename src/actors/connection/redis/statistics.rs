//! Counts errors by command and code, and answers `INFO`, `MEMORY STATS` and `LASTSAVE`.

use std::time::Duration;

use bytes::Bytes;

use crate::actors::connection::handles::Handles;
use crate::actors::connection::{ConnectionContext, ConnectionState, Connections};
use crate::actors::runtime::latency::Latencies;
use crate::actors::runtime::rates::RateSampler;
use crate::base::counters::Counter;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::mutex::lock;
use crate::base::reply::ReplyKind;
use crate::base::vec_map::VecMap;
use crate::commands::eval::sha1_hex;
use crate::commands::session::info::{self, Details, InfoFacts, Sections};
use crate::commands::{Command, ParseError};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;

/// Scripts can invent error codes. Those beyond these limits count as `ERR`.
const CODES_MAX: usize = 128;
const CODE_BYTES_MAX: usize = 32;

#[derive(Clone, Default)]
pub(in crate::actors::connection) struct ErrorCounts {
    codes: VecMap<String, u64>,
    rejected: VecMap<&'static str, u64>,
    failed: VecMap<&'static str, u64>,
}

impl ErrorCounts {
    fn count_code(&mut self, text: &[u8]) {
        let code = text.split(u8::is_ascii_whitespace).next().and_then(|code| str::from_utf8(code).ok());
        let code = code.filter(|code| {
            (1..=CODE_BYTES_MAX).contains(&code.len())
                && code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
                && (self.codes.len() < CODES_MAX || self.codes.contains_key(*code))
        });
        *self.codes.entry(code.unwrap_or("ERR").to_owned()).or_default() += 1;
    }

    fn merge(mut self, other: Self) -> Self {
        fn add<K: Ord>(sum: &mut VecMap<K, u64>, part: VecMap<K, u64>) {
            for (key, count) in part {
                *sum.entry(key).or_default() += count;
            }
        }
        add(&mut self.codes, other.codes);
        add(&mut self.rejected, other.rejected);
        add(&mut self.failed, other.failed);
        self
    }
}

/// Counts the errors among the last replies in `out`, which belong to `commands`.
#[inline]
pub(super) fn count_failures(context: &ConnectionContext, commands: &[&'static Command], out: &ReplyBuf) {
    for (command, n) in commands.iter().rev().zip((0..out.replies()).rev()) {
        // A script's own error is stored as a value. The commands that run scripts have no fixed keys.
        let is_script_error =
            || command.keys.is_none() && out.slices(n..n + 1).next().is_some_and(|reply| reply.starts_with(b"-"));
        if out.kind(n) == Some(ReplyKind::Error) || is_script_error() {
            let mut errors = context.errors.borrow_mut();
            // Pushed messages may precede the error line.
            let reply = out.slices(n..n + 1).last().unwrap_or_default().trim_ascii_end();
            errors.count_code(
                reply.rsplit(|byte| *byte == b'\n').next().and_then(|line| line.get(1..)).unwrap_or_default(),
            );
            *errors.failed.entry(command.name).or_default() += 1;
        }
    }
}

pub(super) fn count_parse_error(context: &ConnectionContext, error: &ParseError) {
    let mut errors = context.errors.borrow_mut();
    errors.count_code(&error.text);
    let Some(command) = error.command else { return };
    if error.is_late {
        context.record(&[command], Duration::ZERO);
    }
    let counts = if error.is_late { &mut errors.failed } else { &mut errors.rejected };
    *counts.entry(command.name).or_default() += 1;
}

pub(in crate::actors::connection) fn sample_rates(context: &ConnectionContext, sampler: &mut RateSampler) {
    let totals = [context.counters.borrow().count(Counter::Commands), context.bytes_in.get(), context.bytes_out.get()];
    sampler.sample(context.handles.clock.uptime(), totals, &context.handles.services().rates);
}

/// Changes when the node restarts.
pub(super) fn run_id(Handles { identity, .. }: &Handles) -> String {
    sha1_hex(format!("{} {}", identity.node, identity.incarnation).as_bytes()).map(char::from).iter().collect()
}

/// Collects what `INFO`, `MEMORY STATS` and `LASTSAVE` have in common.
async fn collect(context: &ConnectionContext) -> (InfoFacts, Details, Latencies) {
    let Handles { live, clock, .. } = &context.handles;
    let services = context.handles.services();
    let deadline = clock.monotonic() + REQUEST_TIMEOUT;
    let mut report = context.handles.report().await;
    // A store on another thread may be running a slow command. Without it, the node would look empty.
    while report.silent.contains(&"store") && !clock.is_past(deadline) && !context.is_stopping() {
        report = context.handles.report().await;
    }

    let memory = live.memory.total();
    let counters = report.counters.since(&live.baseline().counters);
    let [_, input_bytes_per_s, output_bytes_per_s] = services.rates.get();
    // A working log saves continuously. Otherwise the last save is the start, as in Redis.
    let is_saving = report.disk.as_ref().is_some_and(|disk| disk.error.is_none());
    let since_save = if is_saving { Duration::ZERO } else { clock.uptime() };

    let details = Details {
        last_save_s: Duration::from_micros(clock.wall_us()).saturating_sub(since_save).as_secs(),
        run_id: run_id(&context.handles),
        blocked_clients: services.blocked.count(),
        tracking: services.tracking.table().sizes(),
        peak_bytes: live.memory.update_peak(report.store.memory_bytes) as u64,
        overhead_bytes: (memory.tombstones + memory.raft_logs) as u64,
        disk_bytes: report.disk.as_ref().map(|disk| disk.bytes),
        input_bytes_per_s,
        output_bytes_per_s,
        output_limit_disconnections: counters.count(Counter::ConnectionsOutput)
            + counters.count(Counter::SubscribersSlow),
        failed_logins: counters.count(Counter::LoginsFailed),
        ..Details::default()
    };
    (report.info(&context.handles), details, report.connections.latencies)
}

/// Answers `MEMORY STATS`, `DOCTOR` or `PURGE`.
pub(super) async fn memory(context: &ConnectionContext, command: &Command) -> Value {
    if command.word() == "purge" {
        context.handles.visit_connections(|_| crate::actors::store::purge_free_pages()).await;
        return Value::OK;
    }
    let (facts, details, _) = collect(context).await;
    match command.word() {
        "doctor" => Value::Verbatim(info::memory_report(&facts, &details).into()),
        _ => info::memory_stats(&facts, &details),
    }
}

/// Answers `INFO` for the named sections.
pub(in crate::actors::connection) async fn info(
    context: &ConnectionContext,
    entry: &ConnectionState,
    sections: Sections,
) -> Value {
    let handles = &context.handles;
    let (mut facts, mut details, mut latencies) = collect(context).await;
    details.role = super::sentinel::role(context, entry, true);
    if entry.session.borrow().is_replica
        && let Some(address) = handles.services().sentinel.replica_address.get()
    {
        facts.tcp_port = address.port();
    }

    details.databases = handles.local.database_sizes().await.unwrap_or_default();
    if let Some(groups) = handles.groups() {
        groups.add_to_info(&mut facts, &mut details.databases).await;
    }

    let subscribers = |Connections { context }: &mut Connections| {
        context.clients.borrow().values().filter(|entry| entry.session.borrow().is_subscribed()).count()
    };
    details.pubsub_clients = handles.visit_connections(subscribers).await.into_iter().sum();
    let errors = handles.visit_connections(|actor| actor.context.errors.borrow().clone()).await;
    let errors = errors.into_iter().fold(ErrorCounts::default(), ErrorCounts::merge);

    let standard = info::render_all(&facts, &details, sections);
    let mut parts = Vec::from_iter((!standard.is_empty()).then_some(standard));
    if sections.commands {
        // The time of these calls is part of their script's.
        for (name, count) in lock(&handles.live.scripts.calls).values() {
            latencies.entry(name).or_default().record(Duration::ZERO, *count);
        }
        parts.push(command_lines(latencies, &handles.live.baseline().latencies, &errors));
    }
    if sections.errors {
        let lines = errors.codes.iter().map(|(code, count)| format!("errorstat_{code}:count={count}\r\n"));
        parts.push(lines.fold("# Errorstats\r\n".to_owned(), |text, line| text + &line));
    }

    Value::Verbatim(Bytes::from(parts.join("\r\n")))
}

fn command_lines(mut latencies: Latencies, baseline: &Latencies, errors: &ErrorCounts) -> String {
    for name in errors.rejected.keys().chain(errors.failed.keys()) {
        latencies.entry(name).or_default();
    }
    let mut text = "# Commandstats\r\n".to_owned();
    for (name, total) in latencies {
        let histogram = total.since(&baseline.get(name).copied().unwrap_or_default());
        let calls = histogram.count();
        let usec = histogram.sum_us;
        let [rejected, failed] =
            [&errors.rejected, &errors.failed].map(|counts| counts.get(name).copied().unwrap_or(0));
        if calls + rejected + failed > 0 {
            let mean = usec as f64 / calls.max(1) as f64;
            text += &format!("cmdstat_{name}:calls={calls},usec={usec},usec_per_call={mean:.2},");
            text += &format!("rejected_calls={rejected},failed_calls={failed}\r\n");
        }
    }
    text
}

pub(super) async fn last_save(context: &ConnectionContext) -> Value {
    Value::Int(collect(context).await.1.last_save_s.cast_signed())
}
