//! Members that join, leave, restart or change their weight, and the network paths between them.

mod changes;
mod copies;
mod gateways;
mod handover;
mod paths;
mod restarts;
