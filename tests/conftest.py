"""Loads the runner. README.md in this directory describes it."""

pytest_plugins = ["runner.plugin", "runner.resume", "pytester"]
