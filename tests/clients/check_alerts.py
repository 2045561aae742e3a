"""Evaluates the memory alert with Prometheus's promtool, for nodes that stay near their limit."""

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
test = {"interval": "1m", "input_series": series, "alert_rule_test": [case]}
with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
    json.dump({"rule_files": [str(RULES)], "tests": [test]}, file)
    file.flush()
    subprocess.run(["promtool", "test", "rules", file.name], check=True, timeout=60)
