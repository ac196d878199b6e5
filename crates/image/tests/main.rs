//! The tests of container images, one file for each subject.

mod hostile;
mod image;
mod support;
