//! The tests of the ledger, one file for each subject.

mod accounts;
mod action;
mod audit;
mod chance;
mod cheating;
mod cold;
mod commands;
mod contracts;
mod logins;
mod mailbox;
mod market;
mod metering;
mod reservations;
mod second;
mod support;
mod view;
