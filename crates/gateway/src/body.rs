//! Reads request bodies within limits of size and time, and parses JSON strictly.

use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use serde_json::{Map, Value};
use tokio::time::{Instant, timeout};
use tokio_stream::StreamExt;
use wire::ErrorCode;

use crate::problem::Problem;

/// The maximum size of a body that is not a file.
const SIZE_MAX: usize = 1 << 20;
/// The next piece of a body has to arrive within this time.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);
/// A body that is not a file has to arrive within this time. Otherwise a client could hold a
/// connection open by sending a byte now and then.
const TIMEOUT: Duration = Duration::from_secs(30);

fn too_slow() -> Problem {
    // The client is too slow, not the gateway.
    Problem::with_status(
        408,
        ErrorCode::TimedOut.word(),
        "timed out reading the request body",
    )
}

/// Returns the next piece; `None` at the end.
pub async fn next_piece(pieces: &mut BodyDataStream) -> Result<Option<Bytes>, Problem> {
    let piece = timeout(PIECE_TIMEOUT, pieces.next())
        .await
        .map_err(|_| too_slow())?;
    piece
        .transpose()
        .map_err(|_| Problem::new(ErrorCode::BodyMalformed, "the body is incomplete"))
}

/// Reads a body that is not a file.
pub async fn read(body: Body) -> Result<Vec<u8>, Problem> {
    let mut bytes = Vec::new();
    let mut pieces = body.into_data_stream();
    let deadline = Instant::now() + TIMEOUT;
    while let Some(piece) = next_piece(&mut pieces).await? {
        bytes.extend(piece);
        if bytes.len() > SIZE_MAX {
            return Err(Problem::new(ErrorCode::BodyTooLarge, "limit is 1 MiB"));
        }
        if Instant::now() > deadline {
            return Err(too_slow());
        }
    }
    Ok(bytes)
}

/// Parses a JSON object. Repeated names are refused: programs disagree on which of the values
/// counts.
pub fn object(bytes: &[u8]) -> Result<Map<String, Value>, Problem> {
    let malformed = |why: &str| Problem::new(ErrorCode::JsonMalformed, why);
    let text = str::from_utf8(bytes).map_err(|_| malformed("body is not JSON"))?;
    let Ok(Value::Object(object)) = serde_json::from_str(text) else {
        return Err(malformed("body is not JSON"));
    };
    match ledger::action::repeated_name(text) {
        Some(name) => Err(malformed(&format!("duplicate field '{name}'"))),
        None => Ok(object),
    }
}

/// Replaces a number such as 5.0 by 5: JSON does not distinguish them, and some programs write
/// integers this way.
pub fn make_whole(value: &mut Value) {
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    let whole = value
        .as_f64()
        .filter(|number| value.is_f64() && number.fract() == 0.0 && number.abs() <= EXACT_MAX);
    if let Some(whole) = whole {
        *value = (whole as i64).into();
    }
}
