"""The files of `deploy/` as the programs read them that they are for: YAML and JSON are parsed, and Prometheus' own `promtool`, where it is installed, judges the
alert rules and every query of the dashboard."""

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import yaml

from checked import passed, same, skipped

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"


def queries(dashboard):
    """What its panels ask Prometheus, a job for the name that is chosen in the browser."""
    asked = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    return [query.replace("$job", "trellis").replace("$__rate_interval", "1m") for query in asked]


def check_compose(services):
    """Runs the setup twice, as two starts do, and gives each node's settings to the program."""
    programs = Path(os.environ.get("TRELLIS_BIN", "target/release/trellis")).resolve().parent
    with tempfile.TemporaryDirectory() as folder:
        env = {"PATH": f"{programs}:{os.environ['PATH']}"}
        setup = [word.replace("$$", "$").replace("/var/lib/trellis", folder) for word in services["setup"]["entrypoint"]]
        secrets = []
        for _ in range(2):
            subprocess.run(setup, env=env, capture_output=True, timeout=60, check=True)
            secrets.append({file.name: file.read_bytes() for file in Path(folder).iterdir()})
        same(secrets[0] == secrets[1], True, "a second start keeps the secrets")
        for name in "abc":
            settings = {key: value.replace("/etc/trellis", folder) for key, value in services[name]["environment"].items()}
            command = ["trellis", *services[name]["command"], "--host", "0.0.0.0", "--check-config"]
            result = subprocess.run(command, env=env | settings, capture_output=True, text=True, timeout=60, check=False)
            same(result.returncode, 0, f"the settings of node {name}: {result.stderr}")


def main():
    rules, compose = (yaml.safe_load((DEPLOY / name).read_text()) for name in ("prometheus-rules.yaml", "compose.yaml"))
    check_compose(compose["services"])
    for rule in (rule for group in rules["groups"] for rule in group["rules"]):
        same({"alert", "expr", "labels", "annotations"} <= set(rule), True, f"an alert: {rule}")
    asked = queries(json.loads((DEPLOY / "grafana.json").read_text()))
    same(any("$" in query for query in asked) or not asked, False, "queries whose variables are known")
    if not shutil.which("promtool"):
        skipped("promtool is not installed")
        print(passed())
        return
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as panels:
        records = [{"record": f"panel:{number}", "expr": query} for number, query in enumerate(asked)]
        yaml.safe_dump({"groups": [{"name": "panels", "rules": records}]}, panels)
        panels.flush()
        for file, count in ((DEPLOY / "prometheus-rules.yaml", sum(len(group["rules"]) for group in rules["groups"])), (panels.name, len(records))):
            judged = subprocess.run(["promtool", "check", "rules", file], capture_output=True, text=True, timeout=60, check=False)
            same((judged.returncode, f"SUCCESS: {count} rules found" in judged.stdout), (0, True), f"{file}: {judged.stdout}{judged.stderr}")
    print(f"{passed()}, promtool among the judges")


main()
