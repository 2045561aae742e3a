"""Lets the tests of Redis OM import from `tests`. Its source package has only their synchronous form, `tests_sync`."""

import sys

import tests_sync

sys.modules["tests"] = tests_sync
