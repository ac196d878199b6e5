//! The tests of the storage node, one file for each subject.

mod process;
mod quota;
mod readers;
mod reads;
mod reconcile;
mod registration;
mod replicas;
mod scenario;
mod shell_exhaustion;
mod shell_seed_peer;
mod shell_storage;
mod slow_link;
mod uploads;
