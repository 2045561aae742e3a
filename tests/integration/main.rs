//! Integration tests, linked as one executable. Most of them start real processes through `running`.

// Lets clippy treat shared functions as test code too.
#![cfg(test)]

mod backup;
mod cli;
mod clients;
mod commands;
mod jobs;
mod keyspaces;
mod members;
mod node;
mod releases;
mod replication;
mod running;
mod security;
mod storage;
mod strong;
