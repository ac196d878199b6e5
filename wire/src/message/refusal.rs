//! Builds `error` messages.

use crate::{DecodeError, Error, ErrorCode, FixedPart, JobId, Kind, Message, NodeId};

/// Builds the `error` that refuses request number `request` about `job`.
pub fn error_frame(
    sender: NodeId,
    code: ErrorCode,
    regarding: Option<Kind>,
    request: u64,
    job: JobId,
    detail: &str,
) -> Vec<u8> {
    let regarding = regarding.map_or(0, |kind| kind as u8);
    let error = Error {
        request,
        code: code as u16,
        regarding,
        job_uuid: job,
        ..Error::DEFAULT
    };
    error.frame(sender, detail.as_bytes())
}

/// Builds the `error` that answers a frame which could not be decoded or is not accepted. `None` if
/// the frame is an `error` itself, so that two peers never answer each other's errors in a loop.
pub fn refusal(sender: NodeId, frame: &[u8], error: DecodeError) -> Option<Vec<u8>> {
    let kind = frame.first().and_then(|number| Kind::from_number(*number));
    if kind == Some(Kind::Error) {
        return None;
    }
    let request = Message::decode(frame).map_or(0, |message| message.request());
    Some(error_frame(
        sender,
        error.code(),
        kind,
        request,
        JobId::NIL,
        &error.to_string(),
    ))
}
