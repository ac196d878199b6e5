//! The meaning of a job: the rules that it must follow, the workers that may run it, and the values
//! that each of its chunks gets.
//!
//! `wire` has the data; this crate has the decisions that clients, masters, load balancers and
//! workers must all make alike. It is pure: no files, sockets, clocks or random numbers. The
//! masters apply it to their log, so it is part of the hash that names a build.

#![forbid(unsafe_code)]

mod access;
mod advice;
mod allow;
mod cache;
pub mod environment_variables;
mod fit;
pub mod gang;
mod node_selection;
mod path;
pub mod recent_use;
pub mod result_input;
mod rule;
pub mod secret;
mod self_test;
pub mod store;
mod template;
mod transfer;

pub use access::*;
pub use advice::*;
pub use allow::*;
pub use cache::*;
pub use fit::*;
pub use node_selection::*;
pub use path::*;
pub use rule::*;
pub use self_test::*;
pub use template::*;
pub use transfer::*;
