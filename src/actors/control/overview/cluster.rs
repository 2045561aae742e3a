//! `/v1/cluster`: the problems and the recent load of all members.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::{Value, json};

use super::parts::{Absence, CLUSTER, Part, ask_members, parsed};
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::samples::{INTERVAL_MS, Sample};
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::base::vec_map::VecMap;

/// Younger samples are left out, because some members may not have taken theirs yet.
const SAMPLE_AGE_MIN_MS: u64 = 500;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    Error,
    Warning,
}

/// Builds the page, with the samples that are later than `since`.
pub(crate) async fn cluster(handles: &Handles, since: UnixMs) -> Value {
    let view = handles.view.load_full();
    let now = handles.clock.unix_ms();
    let mut parts = Vec::new();
    for (id, answer) in ask_members(handles, &view, CLUSTER, &since.to_string()).await {
        parts.push((id, parsed::<Part>(answer)));
    }

    let until = now.saturating_sub(SAMPLE_AGE_MIN_MS);
    let member = |(id, part): &(&NodeId, Result<Part, Absence>)| {
        let error = part.as_ref().err();
        let part = part.as_ref().ok();
        json!({
            "id": id.as_str(),
            "error": error.map(|absence| absence.text()),
            "keys": part.map(|part| part.keys),
            "memory_max_bytes": part.map(|part| part.memory_max_bytes),
            "history": history(part.into_iter(), until),
        })
    };

    json!({
        "now_ms": now,
        "interval_ms": INTERVAL_MS,
        "problems": problems(&parts),
        "history": history(parts.iter().flat_map(|(_, part)| part), until),
        "members": parts.iter().map(member).collect::<Value>(),
    })
}

/// Adds up the samples of each time.
fn history<'a>(parts: impl Iterator<Item = &'a Part>, until: UnixMs) -> Value {
    let mut sums = VecMap::<UnixMs, (usize, Sample)>::new();
    for sample in parts.flat_map(|part| &part.samples).filter(|sample| sample.at_ms <= until) {
        let (members, sum) = sums.entry(sample.at_ms).or_default();
        *members += 1;
        sum.add(sample);
    }
    let point = |(at_ms, (members, sum)): (UnixMs, (usize, Sample))| {
        json!({
            "at_ms": at_ms,
            "members": members,
            "commands_per_s": sum.commands_per_s,
            "p50_ms": sum.latency_ms(0.5),
            "p99_ms": sum.latency_ms(0.99),
            "hit_rate": sum.hit_rate(),
            "memory_bytes": sum.memory_bytes,
            "resident_bytes": sum.resident_bytes,
        })
    };
    sums.into_iter().map(point).collect()
}

/// Lists each problem once, with the members that report it. Errors come first.
fn problems(parts: &[(&NodeId, Result<Part, Absence>)]) -> Value {
    let mut all = VecMap::<(Severity, String), BTreeSet<&str>>::new();
    for (id, part) in parts {
        match part {
            Ok(part) => {
                let not_ready = part.not_ready.iter().filter(|reason| !part.problems.contains(reason));
                let warnings = not_ready.map(|reason| format!("not ready: {reason}")).chain(part.warnings.clone());
                let errors = part.problems.iter().map(|problem| (Severity::Error, problem.clone()));
                for problem in errors.chain(warnings.map(|warning| (Severity::Warning, warning))) {
                    all.entry(problem).or_default().insert(id.as_str());
                }
            }
            Err(absence) => {
                let severity = if *absence == Absence::Older { Severity::Warning } else { Severity::Error };
                all.entry((severity, format!("`{id}` {}", absence.text()))).or_default();
            }
        }
    }

    // Every member counts the same partitions, so the counts must not be added.
    let lacking = match parts.iter().flat_map(|(_, part)| part).map(|part| part.under_replicated).max() {
        None | Some(0) => None,
        Some(1) => Some("1 partition lacks a copy".to_owned()),
        Some(count) => Some(format!("{count} partitions lack a copy")),
    };
    all.extend(lacking.map(|message| ((Severity::Warning, message), BTreeSet::new())));

    let describe = |((severity, message), nodes)| json!({ "severity": severity, "message": message, "nodes": nodes });
    all.into_iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_are_merged_with_errors_first() {
        let ids = ["a", "b", "c", "d"].map(|id| id.parse::<NodeId>().unwrap());
        let part = |not_ready: &str, under_replicated| Part {
            not_ready: Some(not_ready.to_owned()),
            problems: vec!["disk: full".to_owned()],
            under_replicated,
            ..Part::default()
        };
        let parts = [Ok(part("disk: full", 7)), Ok(part("joining", 9)), Err(Absence::Older), Err(Absence::Down)];
        let expected = json!([
            { "severity": "error", "message": "`d` is down", "nodes": [] },
            { "severity": "error", "message": "disk: full", "nodes": ["a", "b"] },
            { "severity": "warning", "message": "9 partitions lack a copy", "nodes": [] },
            { "severity": "warning", "message": "`c` runs an older release", "nodes": [] },
            { "severity": "warning", "message": "not ready: joining", "nodes": ["b"] },
        ]);
        assert_eq!(problems(&Vec::from_iter(ids.iter().zip(parts))), expected);
    }
}
