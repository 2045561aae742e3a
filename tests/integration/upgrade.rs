//! Compatibility with data and nodes of earlier releases.
