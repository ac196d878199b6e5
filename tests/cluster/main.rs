//! Tests with clusters of real processes, driven through `zg` as a user would drive them.
//!
//! Cases that do not disturb each other share a cluster: each `on_one_cluster` starts a cluster and runs its cases one
//! after the other (`dev::run_cases`). The cases do not repeat the checks of the simulator (`crates/sim/tests`) or of the
//! tests of a single role. They cover sockets, mounts, disks, signals, and the texts that people read.

mod abuse;
mod access;
mod commands;
mod compatibility;
mod containers;
mod deletion;
mod dependencies;
mod dev;
mod disk;
mod docker;
mod doctor;
mod errors;
mod faults;
mod files;
mod follow;
mod gateway;
mod graphs;
mod guests;
mod hostile;
mod identity;
mod inputs;
mod jobs;
mod lifecycle;
mod market;
mod members;
mod monitoring;
mod openapi;
mod placement;
mod processes;
mod projects;
mod recovery;
mod reference;
mod release;
mod requests;
mod reservations;
mod results;
mod scheduling;
mod secrets;
mod segments;
mod servers;
mod slurm;
mod terminal;
mod transfers;
mod trees;
mod upgrades;
mod usage;
mod users;
mod verbs;
mod verdicts;
