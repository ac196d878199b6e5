//! The tests of the master, one file for each subject.

mod access;
mod adoption;
mod apply;
mod archive;
mod copies;
mod files;
mod graphs;
mod group;
mod guests;
mod interplay;
mod leader;
mod ledger;
mod limits;
mod membership;
mod output;
mod query;
mod raft;
mod records;
mod remains;
mod reuse;
mod scenario;
mod shell_master;
mod succession;
mod usage;
mod watch;
mod years;
