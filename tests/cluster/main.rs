//! Tests with clusters of real processes, driven through `zg` as a user would drive them.
//!
//! Each test starts the smallest cluster that it needs (`support::Dev`), so tests can run in any
//! order and side by side. They do not repeat the checks of the simulator (`crates/sim/tests`) or
//! of the tests of a single role. They cover sockets, mounts, disks, signals, and the texts that
//! people read.
//!
//! The first line of a test chooses its kind of worker, `rootless!` or `as_root!`, and lists what
//! else it needs. A test that must reach the checkout on any machine has neither, and runs as the
//! user who started it.

#[macro_use]
mod support;

mod commands;
mod compatibility;
mod containers;
mod deletion;
mod dependencies;
mod disk;
mod doctor;
mod ephemeral_workers;
mod errors;
mod faults;
mod files;
mod follow;
mod gateway;
mod graphs;
mod health_command;
mod hostile;
mod identity;
mod inputs;
mod jobs;
mod leases;
mod lifecycle;
mod market;
mod members;
mod monitoring;
mod names;
mod nfs;
mod placement;
mod projects;
mod recovery;
mod reference;
mod requests;
mod reservations;
mod results;
mod rights;
mod scheduling;
mod secrets;
mod segments;
mod servers;
mod slurm;
mod soak;
mod terminal;
mod transfers;
mod trees;
mod upgrades;
mod usage;
mod users;
mod verbs;
mod verdicts;
mod workspaces;
