//! The sources of the files and secrets that a run gets.
//!
//! Each source holds only the handles that it needs, and knows nothing of how its files are shown.

pub(crate) mod checkpoint;
pub(crate) mod image;
pub(crate) mod plain;
pub(crate) mod results;
pub(crate) mod secrets;
pub(crate) mod table;
pub(crate) mod urls;
pub(crate) mod volumes;
pub(crate) mod workspace;
