//! The tests of the simulated cluster, one file for each subject.

mod answers;
mod boots;
mod deletion;
mod disks;
mod durability;
mod leases;
mod masters;
mod needless_reruns;
mod questions;
mod recovery;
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
