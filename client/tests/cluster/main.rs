//! Clusters of real processes, driven through `zg` as a person does it.
//!
//! Cases that leave a cluster as they found it share one: each `on_one_cluster` starts a cluster and runs its cases one
//! after the other (`dev::run_cases`). Guarantees that the simulator (`sim/tests`) or the tests of a single role show
//! are not repeated here: these tests are about sockets, mounts, disks, signals, and the texts that people read.

mod abuse;
mod access;
mod commands;
mod containers;
mod deletion;
mod dependencies;
mod dev;
mod disk;
mod docker;
mod errors;
mod faults;
mod files;
mod follow;
mod gateway;
mod graphs;
mod inputs;
mod jobs;
mod lifecycle;
mod market;
mod members;
mod monitoring;
mod openapi;
mod processes;
mod reservations;
mod results;
mod segments;
mod slurm;
mod transfers;
mod trees;
mod users;
