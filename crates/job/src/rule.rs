//! The rules for jobs. Clients check them before they send a job; masters check every submit.

mod error;
mod project;
mod spec;
mod study;
mod table;

pub use error::{ProjectError, SpecError, TableError};
pub use spec::{check_distinct_paths, check_spec};
pub use table::{check_array, check_table};
