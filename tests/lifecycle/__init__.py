"""The lifecycle test. See README.md."""
