//! Integration tests, linked as one executable. Most of them start real processes through `running`.

// Lets clippy treat shared functions as test code too.
#![cfg(test)]

mod adversity;
mod backup;
mod bench;
mod blocking;
mod cli;
mod cli_files;
mod client;
mod collection_keys;
mod commands;
mod copies;
mod cross_partition;
mod databases;
mod delivery;
mod durable;
mod durable_types;
mod eviction;
mod faults;
mod field_expiry;
mod gateways;
mod handover;
mod hints;
mod hooks;
mod imports;
mod inputs;
mod job_backup;
mod job_clients;
mod jobs;
mod keyspace_policy;
mod keyspaces;
mod limits;
mod members;
mod memcached;
mod memcached_binary;
mod options;
mod ordered_types;
mod process;
mod restarts;
mod running;
mod scripts;
mod security;
mod stock_clients;
mod streams;
mod strong_commands;
mod strong_events;
mod strong_operations;
mod tls;
mod tombstone_gc;
mod tracking;
mod transactions;
mod transfer;
mod upgrade;
mod watch;
