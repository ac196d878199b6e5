//! The tests of endpoints over real sockets and of the link to the masters, one file for each subject.

mod cluster;
mod master_link;
mod shell_admission;
mod shell_endpoint;
