//! The tests of the storage node, one file for each subject.

mod copies;
mod process;
mod readers;
mod reads;
mod reconcile;
mod registration;
mod room;
mod scenario;
mod shell_exhaustion;
mod shell_seed_peer;
mod shell_storage;
mod slow_link;
mod uploads;
