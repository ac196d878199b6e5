//! Metrics for monitoring: their text, histograms, and the thread that serves them.

mod exporter;
mod histogram;
mod text;

pub use exporter::{About, Exporter, MetricsError};
pub use histogram::Histogram;
pub use text::{Buckets, CONTENT_TYPE, Metrics, labels};
