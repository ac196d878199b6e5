//! Output helpers that several commands share.

pub mod accounts;
pub mod advice;
pub mod directory;
pub mod file_requests;
pub mod findings;
pub mod ids;
pub mod jobs;
pub mod json_text;
pub mod label;
pub mod live;
pub mod nodes;
pub mod printed_lines;
pub mod printer;
pub mod progress;
pub mod running_lines;
pub mod screen;
pub mod session;
pub mod sharing;
pub mod stdin;
pub mod tail;
pub mod upload_notes;
pub mod wait;
pub mod words;
