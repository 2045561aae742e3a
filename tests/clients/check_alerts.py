"""Evaluates the memory, certificate, backup and strong mode alerts with Prometheus's promtool."""

import json
import subprocess
import tempfile
from pathlib import Path

RULES = Path(__file__).resolve().parents[2] / "deploy" / "prometheus-rules.yaml"
# The number of evictions per minute, and whether the node has --eviction disk.
NODES = {"filling": (0, 0), "cache": (5, 0), "disk": (0, 1)}

series = [
    {"series": f'trellis_{name}{{instance="{node}"}}', "values": values}
    for node, (evictions, offloads) in NODES.items()
    for name, values in {
        "memory_bytes": "99x30",
        "memory_max_bytes": "100x30",
        "evicted_keys_total": f"0+{evictions}x30",
        "offloading_enabled": f"{offloads}x30",
    }.items()
]
alert = {
    "exp_labels": {"instance": "filling", "severity": "warning"},
    "exp_annotations": {"summary": "filling has used 99% of its memory"},
}
case = {"eval_time": "20m", "alertname": "TrellisMemoryNearLimit", "exp_alerts": [alert]}
memory = {"interval": "1m", "input_series": series, "alert_rule_test": [case]}


def expect(name, time, labels=None, summary=None, severity="warning"):
    """A case in which the alert fires once with these labels, or not at all without them."""
    alerts = (
        [{"exp_labels": {**labels, "severity": severity}, "exp_annotations": {"summary": summary}}] if labels else []
    )
    return {"eval_time": time, "alertname": name, "exp_alerts": alerts}


# Both certificates have 14 days and 90 minutes left at first. One is renewed after an hour.
expiry = 14 * 86400 + 90 * 60
expiries = {"old": f"{expiry}x120", "renewed": f"{expiry}x60 {expiry + 365 * 86400}x60"}
certificate = {
    "interval": "1m",
    "input_series": [
        {"series": f'trellis_certificate_expiry_timestamp_seconds{{instance="{node}"}}', "values": values}
        for node, values in expiries.items()
    ],
    "alert_rule_test": [
        expect("TrellisCertificateExpiring", "89m"),
        expect(
            "TrellisCertificateExpiring",
            "91m",
            {"instance": "old"},
            "The certificate or CA of old has less than 14 days left",
        ),
    ],
}
# Two members report a backup that succeeds after 100 minutes.
backup = {
    "interval": "1m",
    "input_series": [
        {"series": f'trellis_backup_overdue_seconds{{job="trellis",instance="{node}"}}', "values": "0+60x100 0x20"}
        for node in "ab"
    ],
    "alert_rule_test": [
        expect("TrellisBackupOverdue", "59m"),
        expect("TrellisBackupOverdue", "90m", {"job": "trellis"}, "A scheduled backup is overdue by 1h 30m 0s"),
        expect("TrellisBackupOverdue", "110m"),
    ],
}
# For each cluster: its members, and the failures tolerated as each of two nodes reports them.
CLUSTERS = {
    "degraded": (3, "1x4 0x30", "1x4 0x30"),
    "restarting": (3, "1x4 0x10 1x20", "1x4 0x10 1x20"),
    "one-cut-off": (5, "1x35", "0x35"),
    "single": (1, "0x35"),
}
tolerance = {
    "interval": "1m",
    "input_series": [
        {"series": f'trellis_{name}job="{job}",instance="{node}"}}', "values": values}
        for job, (members, *reports) in CLUSTERS.items()
        for node, report in enumerate(reports)
        for name, values in {
            "failures_tolerated{": report,
            'members{state="alive",': "1x35",
            'members{state="down",': f"{members - 1}x35",
        }.items()
    ],
    "alert_rule_test": [
        expect("TrellisNoFailureTolerated", "15m"),
        expect(
            "TrellisNoFailureTolerated",
            "21m",
            {"job": "degraded"},
            "The strong cluster stops serving if one more voter fails",
        ),
    ],
}


def gauge_test(name, gauge, minutes, severity, summary):
    """The gauge of node `a` is 2 from minute 10 to 20, and the alert fires after `minutes` of that."""
    nodes = {"a": "0x9 2x10 0x5", "b": "0x26"}
    return {
        "interval": "1m",
        "input_series": [{"series": f'{gauge}{{instance="{node}"}}', "values": nodes[node]} for node in nodes],
        "alert_rule_test": [
            expect(name, f"{9 + minutes}m"),
            expect(name, f"{10 + minutes}m", {"instance": "a"}, summary, severity),
            expect(name, "21m"),
        ],
    }


gauges = [
    gauge_test(
        "TrellisReplicasDiffer",
        "trellis_replicas_differing",
        5,
        "critical",
        "The replicas of 2 shards on a hold different data",
    ),
    gauge_test(
        "TrellisFilesSetAside",
        "trellis_set_aside_folders",
        0,
        "warning",
        "a has set aside files, which may hold lost writes",
    ),
    gauge_test(
        "TrellisTwoClusters", "trellis_other_clusters", 1, "critical", "a has met another cluster of the same name"
    ),
]
tests = [memory, certificate, backup, tolerance, *gauges]
with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
    json.dump({"rule_files": [str(RULES)], "tests": tests}, file)
    file.flush()
    subprocess.run(["promtool", "test", "rules", file.name], check=True, timeout=60)
print(f"{len(tests)} checks passed")
