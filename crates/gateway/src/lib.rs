//! The gateway: serves the REST API and the dashboard to clients with an access token.
//!
//! It translates HTTP requests into requests to the masters and storage nodes, as a client of the
//! cluster. It keeps no essential state, so a cluster can have any number of gateways, and each can
//! be killed at any time. `zg ui` runs the same server for one person: see `personal`.
//!
//! `route` lists all calls of the API. The server, the OpenAPI document and the tests are derived
//! from that list.

mod access;
mod body;
mod call;
mod cluster;
mod config;
mod dashboard;
mod events;
mod field;
mod files;
mod images;
mod jobs;
mod ledger;
mod listener;
mod mesos;
mod metrics;
mod openapi;
mod person;
mod personal;
mod pool;
mod problem;
mod proxy;
mod reply;
mod route;
mod server;
mod signer;
mod tasks;
mod token;
mod uploads;

pub use config::{Config, Error};
pub use personal::PersonalGateway;
pub use server::run;

/// Runs `zg-gateway` or `zg gateway` with the arguments that follow the name.
pub fn main(arguments: Vec<std::ffi::OsString>) -> std::process::ExitCode {
    node::program::main(wire::Role::Gateway, arguments, |path| {
        Config::load(path)
            .and_then(|config| run(&config))
            .map_err(|error| error as _)
    })
}
