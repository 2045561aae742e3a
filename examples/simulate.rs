//! Runs the simulator in `tests/sim` over a range of seeds. Prints failures and a summary, and exits with 1 if any seed
//! failed.

#[path = "../tests/sim/world/mod.rs"]
mod world;

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

// Runs make many short-lived allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

use clap::Parser;
use trellis::base::level::Level;
use trellis::base::plant::{ExtraBug, InjectedBug};
use world::{Losses, Outcome, Scenario, Task, checker, run};

/// Simulate five-node clusters under load and faults.
#[derive(Parser)]
struct Arguments {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Run only this scenario. By default, seeds cycle through all scenarios.
    #[arg(long, value_parser = scenario)]
    scenario: Option<Scenario>,
    /// Print the name of each scenario on a line, and simulate nothing.
    #[arg(long)]
    list: bool,
    /// Run only clients at this consistency level, `one` or `quorum`. Both run by default.
    #[arg(long)]
    level: Option<Level>,
    /// Print every event.
    #[arg(long)]
    trace: bool,
    /// Run each seed twice to check determinism.
    #[arg(long)]
    twice: bool,
    /// Enable an injected bug that the checks should detect.
    #[arg(long, value_parser = plant)]
    plant: Option<Bug>,
    /// Threads; each runs one seed at a time.
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    threads: usize,
    /// Check a history from tests/experiments/strong_history.py, and simulate nothing.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
}

/// Failures printed per seed. One bug often causes many.
const FAILURES_SHOWN: usize = 4;

#[derive(Clone, Copy)]
enum Bug {
    Injected(InjectedBug),
    Extra(ExtraBug),
}

fn plant(name: &str) -> Result<Bug, String> {
    let injected = InjectedBug::ALL.into_iter().map(|(name, bug)| (name, Bug::Injected(bug)));
    let all: Vec<_> = injected.chain(ExtraBug::ALL.iter().map(|(name, bug)| (*name, Bug::Extra(*bug)))).collect();
    let names = || all.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
    let found = all.iter().find(|(known, _)| *known == name);
    found.map(|(_, bug)| *bug).ok_or_else(|| format!("expected one of {}", names()))
}

fn scenario(name: &str) -> Result<Scenario, String> {
    let names = || Scenario::ALL.map(Scenario::name).join(", ");
    Scenario::ALL.into_iter().find(|s| s.name() == name).ok_or_else(|| format!("expected one of {}", names()))
}

#[derive(Default)]
struct Total {
    seeds: u64,
    failed: Vec<u64>,
    operations: usize,
    quorum_writes: usize,
    errors_one: usize,
    slowest_one: Duration,
    simulated: Duration,
    losses: Losses,
    converged: Vec<Duration>,
    hash: u64,
    took: Duration,
}

impl Total {
    fn of(seed: u64, outcome: &Outcome, took: Duration) -> Self {
        Self {
            seeds: 1,
            failed: (!outcome.failures.is_empty()).then_some(seed).into_iter().collect(),
            operations: outcome.operations,
            quorum_writes: outcome.quorum_writes,
            errors_one: outcome.errors_one,
            slowest_one: outcome.slowest_one,
            simulated: outcome.simulated,
            losses: outcome.losses,
            converged: vec![outcome.converged],
            hash: outcome.hash,
            took,
        }
    }

    fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.failed.extend(&other.failed);
        self.operations += other.operations;
        self.quorum_writes += other.quorum_writes;
        self.errors_one += other.errors_one;
        self.slowest_one = self.slowest_one.max(other.slowest_one);
        self.simulated += other.simulated;
        self.losses += other.losses;
        self.converged.extend(&other.converged);
        self.hash ^= other.hash;
        self.took += other.took;
    }

    fn print(&self, name: &str) {
        println!(
            "{name:<14} {:>5} seeds {:>4} failed {:>8.2} simulated h {:>9} operations {:>8} quorum writes {:>6} errors at one, slowest {:>5} ms, \
             {:>6.1} s, trace {:016x}",
            self.seeds,
            self.failed.len(),
            self.simulated.as_secs_f64() / 3_600.0,
            self.operations,
            self.quorum_writes,
            self.errors_one,
            self.slowest_one.as_millis(),
            self.took.as_secs_f64(),
            self.hash,
        );
    }

    /// Prints the anomalies at level `one` and the convergence times.
    fn print_figures(&mut self) {
        let l = &self.losses;
        let counts = [
            ("write-once keys lost", l.members_lost, l.members),
            ("increments lost", l.increments_lost, l.increments),
            ("registers with an older value", l.registers_back, l.registers),
            ("deleted keys resurrected", l.deleted_back, l.deleted),
            ("stale reads", l.reads_stale, l.reads),
        ];
        for (what, lost, of) in counts {
            println!("level one: {what}: {lost} of {of}");
        }
        self.converged.sort_unstable();
        let at = |per_cent: usize| self.converged[(self.converged.len() - 1) * per_cent / 100].as_secs_f64();
        println!("converged after: median {:.1} s, p99 {:.1} s, longest {:.1} s", at(50), at(99), at(100));
    }
}

fn scenario_for_seed(seed: u64) -> Scenario {
    Scenario::ALL[seed as usize % Scenario::ALL.len()]
}

fn run_seed(arguments: &Arguments, seed: u64) -> (Scenario, Outcome) {
    let scenario = arguments.scenario.unwrap_or_else(|| scenario_for_seed(seed));
    let task = Task { scenario, seed, level: arguments.level, trace: arguments.trace };
    let mut outcome = run(task);
    if arguments.twice && run(Task { trace: false, ..task }).hash != outcome.hash {
        outcome.failures.push("two runs of one seed differ".to_owned());
    }
    (scenario, outcome)
}

fn check_history(path: &Path) -> Result<(), Box<dyn Error>> {
    let history: Vec<checker::Record> =
        serde_json::Deserializer::from_slice(&std::fs::read(path)?).into_iter().collect::<Result<_, _>>()?;
    let violations = checker::violations(&history);
    if history.is_empty() {
        return Err("the history is empty".into());
    } else if !violations.is_empty() {
        return Err(violations.join("\n").into());
    }
    println!("{} operations are linearizable", history.len());
    Ok(())
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.list {
        println!("{}", Scenario::ALL.map(Scenario::name).join("\n"));
        return ExitCode::SUCCESS;
    }
    if let Some(path) = &arguments.history {
        let Err(error) = check_history(path) else { return ExitCode::SUCCESS };
        println!("FAILED {}: {error}", path.display());
        return ExitCode::FAILURE;
    }
    match arguments.plant {
        Some(Bug::Injected(bug)) => bug.enable(),
        Some(Bug::Extra(bug)) => bug.enable(),
        None => {}
    }
    if std::env::var_os("RUST_LOG").is_some() {
        tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_writer(std::io::stderr)
            .init();
    }
    let began = Instant::now();
    let next = AtomicU64::new(arguments.first);
    let end = arguments.first + arguments.seeds;
    let totals: Mutex<BTreeMap<Scenario, Total>> = Mutex::default();
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end {
                        return;
                    }
                    let began = Instant::now();
                    let (scenario, outcome) = run_seed(&arguments, seed);
                    let name = scenario.name();
                    for failure in outcome.failures.iter().take(FAILURES_SHOWN) {
                        println!("FAILED --scenario {name} --first {seed} --seeds 1: {failure}");
                    }
                    for line in &outcome.key_history {
                        println!("    {line}");
                    }
                    let total = Total::of(seed, &outcome, began.elapsed());
                    totals.lock().expect("no thread panics").entry(scenario).or_default().add(&total);
                }
            });
        }
    });
    let totals = totals.into_inner().expect("no thread panics");
    let mut all = Total::default();
    for (scenario, total) in &totals {
        total.print(&scenario.name());
        all.add(total);
    }
    // Report elapsed time, not the sum over threads.
    all.took = began.elapsed();
    all.print("all");
    if all.seeds > 0 {
        all.print_figures();
    }
    if all.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
