//! The tests of endpoints over real sockets, one file for each subject.

mod cluster;
mod shell_admission;
mod shell_endpoint;
