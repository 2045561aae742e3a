//! Formats benchmark results as tables or JSON.

use comfy_table::presets::ASCII_MARKDOWN;
use comfy_table::{CellAlignment, Table};
use hdrhistogram::Histogram;
use serde_json::{Value as Json, json};

use super::arguments::Arguments;
use super::command::Mix;
use super::run::{Run, Server};
use super::stats::{Ratio, median, ratio, spread};

/// The reported latency percentiles.
const PERCENTILES: [(&str, f64); 4] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99_9", 0.999)];

impl Run {
    /// Returns successful requests per second.
    fn rate(&self) -> f64 {
        let seconds = self.tally.seconds();
        if seconds > 0.0 { self.tally.successes() as f64 / seconds } else { 0.0 }
    }

    /// Returns CPU microseconds per request, including failed requests.
    fn micros(&self, used: Option<std::time::Duration>) -> Option<f64> {
        let requests = self.tally.successes() + self.tally.failures();
        used.map(|used| used.as_secs_f64() * 1e6 / requests as f64).filter(|micros| micros.is_finite())
    }

    fn server_micros(&self) -> Option<f64> {
        self.micros(self.server)
    }

    fn own_micros(&self) -> Option<f64> {
        self.micros(self.own)
    }
}

/// Returns a latency quantile in microseconds, or `None` without samples.
fn micros(latencies: &Histogram<u64>, quantile: f64) -> Option<f64> {
    (!latencies.is_empty()).then(|| latencies.value_at_quantile(quantile) as f64 / 1e3)
}

fn latencies(latencies: &Histogram<u64>) -> Json {
    let mut formatted = serde_json::Map::new();
    for (name, quantile) in PERCENTILES {
        formatted.insert(name.to_owned(), json!(micros(latencies, quantile)));
    }
    formatted.insert("max".to_owned(), json!(micros(latencies, 1.0)));
    Json::Object(formatted)
}

/// Formats one run as JSON.
pub(crate) fn json_of(run: &Run, server: &Server, arguments: &Arguments, mix: &Mix) -> Json {
    let tally = &run.tally;
    let commands = mix.commands().iter().zip(&tally.commands).map(|(command, command_stats)| {
        let successes = command_stats.latencies.len();
        let misses = command_stats.misses;
        let formatted =
            json!({ "successes": successes, "misses": misses, "latency_us": latencies(&command_stats.latencies) });
        (arguments.protocol.name(*command).to_owned(), formatted)
    });
    json!({
        "server": server.name,
        "addresses": server.addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "seconds": tally.seconds(),
        "rate": run.rate(),
        "successes": tally.successes(),
        "failures": tally.failures(),
        "errors": tally.errors,
        "unsent": tally.unsent,
        "latency_us": latencies(&tally.latencies()),
        "server_cpu_us_per_request": run.server_micros(),
        "own_cpu_us_per_request": run.own_micros(),
        "commands": commands.collect::<serde_json::Map<_, _>>(),
    })
}

fn number(value: Option<f64>, decimals: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.decimals$}"))
}

/// Formats a whole number with thousands separators.
fn thousands(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut out = String::new();
    for (n, digit) in digits.chars().enumerate() {
        if n > 0 && (digits.len() - n).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    table.set_header(header);
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

/// Formats one run: a row per command, then CPU time and errors.
pub(crate) fn run_table(run: &Run, arguments: &Arguments, mix: &Mix) -> String {
    let mut table = table(&["command", "/s", "p50 us", "p90 us", "p99 us", "p99.9 us", "max us", "misses"]);
    let seconds = run.tally.seconds();
    let mut row = |name: &str, successes: u64, misses: u64, latencies: &Histogram<u64>| {
        let mut cells = vec![name.to_owned(), thousands(if seconds > 0.0 { successes as f64 / seconds } else { 0.0 })];
        cells.extend(PERCENTILES.iter().map(|(_, quantile)| number(micros(latencies, *quantile), 0)));
        cells.extend([number(micros(latencies, 1.0), 0), misses.to_string()]);
        table.add_row(cells);
    };

    for (command, command_stats) in mix.commands().iter().zip(&run.tally.commands) {
        row(
            arguments.protocol.name(*command),
            command_stats.latencies.len(),
            command_stats.misses,
            &command_stats.latencies,
        );
    }
    if mix.commands().len() > 1 {
        let misses = run.tally.commands.iter().map(|command_stats| command_stats.misses).sum();
        row("all", run.tally.successes(), misses, &run.tally.latencies());
    }

    let server = number(run.server_micros(), 2);
    let own = number(run.own_micros(), 2);
    let mut formatted = format!("{table}\nprocessor us a request: server {server}, generator {own}\n");
    for (error, count) in &run.tally.errors {
        formatted.push_str(&format!("failed: {count} {error}\n"));
    }
    if run.tally.unsent > 0 {
        formatted.push_str(&format!("never sent, though due: {}\n", run.tally.unsent));
    }
    formatted
}

/// One server's results over all rounds.
struct Rounds<'a>(&'a [Run]);

impl Rounds<'_> {
    fn figures(&self, of: impl Fn(&Run) -> Option<f64>) -> Vec<f64> {
        self.0.iter().filter_map(of).collect()
    }

    fn rates(&self) -> Vec<f64> {
        self.figures(|run| Some(run.rate()))
    }

    fn percentile(&self, quantile: f64) -> Vec<f64> {
        self.figures(|run| micros(&run.tally.latencies(), quantile))
    }

    fn failures(&self) -> u64 {
        self.0.iter().map(|run| run.tally.failures() + run.tally.unsent).sum()
    }
}

fn format_ratio(ratio: Option<Ratio>) -> String {
    ratio.map_or_else(
        || "-".to_owned(),
        |Ratio { medians, spread: (least, most) }| format!("{medians:.2} ({least:.2}-{most:.2})"),
    )
}

/// Formats a comparison with the first server: ratios of medians, with the per-round range in parentheses.
pub(crate) fn comparison(rounds: &[(Server, Vec<Run>)]) -> String {
    let header = [
        "server",
        "median /s",
        "spread",
        "ratio",
        "p50 us",
        "p99 us",
        "p99.9 us",
        "p99 ratio",
        "CPU us",
        "own us",
        "failed",
    ];

    let mut table = table(&header);
    let first = Rounds(&rounds[0].1);
    for (server, runs) in rounds {
        let results = Rounds(runs);
        let rates = results.rates();
        let (least, most) = spread(&rates).unwrap_or_default();
        let percentile = |quantile| number(median(&results.percentile(quantile)), 0);
        table.add_row([
            server.name.clone(),
            thousands(median(&rates).unwrap_or_default()),
            format!("{} - {}", thousands(least), thousands(most)),
            format_ratio(ratio(&rates, &first.rates())),
            percentile(0.5),
            percentile(0.99),
            percentile(0.999),
            format_ratio(ratio(&results.percentile(0.99), &first.percentile(0.99))),
            number(median(&results.figures(Run::server_micros)), 2),
            number(median(&results.figures(Run::own_micros)), 2),
            results.failures().to_string(),
        ]);
    }
    format!("{table}\n")
}

/// Formats the comparison as JSON.
pub(crate) fn json_compared(rounds: &[(Server, Vec<Run>)]) -> Json {
    let first = Rounds(&rounds[0].1);
    let formatted = |ratio: Option<Ratio>| {
        ratio.map(|ratio| json!({ "medians": ratio.medians, "least": ratio.spread.0, "most": ratio.spread.1 }))
    };

    let one = |(server, runs): &(Server, Vec<Run>)| {
        let results = Rounds(runs);
        let of = |values: &[f64]| {
            let spread = spread(values).unwrap_or_default();
            json!({ "median": median(values), "least": spread.0, "most": spread.1 })
        };

        let percentiles: serde_json::Map<String, Json> = PERCENTILES
            .iter()
            .map(|(name, quantile)| {
                let own = results.percentile(*quantile);
                let theirs = first.percentile(*quantile);
                ((*name).to_owned(), json!({ "us": of(&own), "ratio": formatted(ratio(&own, &theirs)) }))
            })
            .collect();
        let cpu = results.figures(Run::server_micros);
        let first_cpu = first.figures(Run::server_micros);

        json!({
            "server": server.name,
            "rate": of(&results.rates()),
            "rate_ratio": formatted(ratio(&results.rates(), &first.rates())),
            "latency": percentiles,
            "server_cpu_us_per_request": of(&cpu),
            "server_cpu_ratio": formatted(ratio(&cpu, &first_cpu)),
            "own_cpu_us_per_request": of(&results.figures(Run::own_micros)),
            "failures": results.failures(),
        })
    };

    rounds.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separates_thousands() {
        for (value, expected) in [(0.0, "0"), (999.4, "999"), (1000.0, "1,000"), (1234567.8, "1,234,568")] {
            assert_eq!(thousands(value), expected);
        }
    }
}
