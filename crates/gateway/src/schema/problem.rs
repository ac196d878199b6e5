//! The body of an error response.

use crate::field::FieldType::{Integer, Text};
use crate::field::objects;

objects! {
    pub PROBLEM "Problem" {
        "error": PROBLEM_DETAIL, "Why the request failed";
        "task_id"?: Integer, "The existing task with this repository or name";
        "id"?: Text, "The UUID derived from the uploaded content";
    }
    PROBLEM_DETAIL "ProblemDetail" {
        "code": Text, "Error code, such as field_invalid. It does not change between versions";
        "message": Text, "Human-readable description of the error";
        "hint"?: Text, "Suggested next step";
    }
}
