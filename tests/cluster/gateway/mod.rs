//! The REST API of a live cluster: it offers everything that `zg` does, and requires a token.

pub mod abuse;
mod access;
mod jobs;
mod openapi;
mod tasks;
mod tls;
