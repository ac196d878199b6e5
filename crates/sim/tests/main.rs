//! The tests of the simulated cluster, one file for each subject.

mod answers;
mod boots;
mod broken_workers;
mod deletion;
mod disks;
mod durability;
mod fairness;
mod leases;
mod masters;
mod needless_reruns;
mod plans;
mod preemption;
mod questions;
mod recovery;
mod reservations;
mod restores;
mod results;
mod retracts;
mod scheduling;
mod seeds;
mod segments;
mod storages;
mod switches;
mod take_over;
mod two_load_balancers;
mod usage;
