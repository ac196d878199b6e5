//! The tests of stored files and their transfer, one file for each subject.

mod download;
mod fetcher;
mod put;
mod serve;
mod tree;
