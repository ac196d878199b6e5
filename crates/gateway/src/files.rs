//! Stored files: records, download, upload and deletion.

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::{
    ACCEPT_RANGES, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_SECURITY_POLICY,
    RANGE,
};
use axum::response::IntoResponse;
use client::{Connection, InputSource, json};
use wire::query::{ListFiles, Page};
use wire::record::FileRecord;
use wire::{ErrorCode, FileAddress, FileId};

use crate::call::Call;
use crate::pool::Pool;
use crate::problem::Problem;
use crate::reply::{self, ApiResult};
use crate::uploads::ReceivedFile;

pub fn list(connection: &mut Connection, call: &Call) -> ApiResult {
    let Page { items: files, next } = connection.ask(&ListFiles {
        is_newest_first: call.flag("last")?,
        page: call.paging()?,
    })?;
    call.page(
        files.iter().map(json::file).collect::<Vec<_>>(),
        next.map(|next| next.to_string()),
    )
}

fn address(call: &Call) -> Result<FileAddress, Problem> {
    let text = call.part("address");
    text.parse().map_err(|_| {
        Problem::field(
            "address",
            format!("'{text}' is not the address of a stored file"),
        )
    })
}

fn record(connection: &mut Connection, file: FileId) -> Result<FileRecord, Problem> {
    connection
        .file(file)?
        .ok_or_else(|| Problem::new(ErrorCode::FileUnknown, format!("no file {file}")))
}

pub fn info(connection: &mut Connection, call: &Call) -> ApiResult {
    let file = address(call)?.file;
    reply::json(json::file(&record(connection, file)?))
}

/// The content types of downloads. Only images get a specific type, because the dashboard displays
/// them.
pub const CONTENT_TYPES: &[&str] = &[
    "application/octet-stream",
    "image/png",
    "image/jpeg",
    "image/gif",
    "image/webp",
    "image/svg+xml",
];

/// Minimum time to keep a file that was stored under a name. `zg file put` uses the same value.
const NAMED_SECONDS: u64 = 7 * 86_400;

fn content_type(name: Option<&String>) -> &'static str {
    let extension = name
        .and_then(|name| name.rsplit_once('.'))
        .map(|(_, extension)| extension.to_lowercase());
    match extension.as_deref() {
        Some("png") => "image/png",
        Some("jpg" | "jpeg") => "image/jpeg",
        Some("gif") => "image/gif",
        Some("webp") => "image/webp",
        Some("svg") => "image/svg+xml",
        Some(_) | None => "application/octet-stream",
    }
}

pub fn get(connection: &mut Connection, call: &Call, pool: &Pool) -> ApiResult {
    let address = address(call)?;
    let record = record(connection, address.file)?;
    let (begin, length) = address.piece.unwrap_or((0, record.length));
    if begin
        .checked_add(length)
        .is_none_or(|end| end > record.length)
    {
        return Err(Problem::field(
            "address",
            format!("the file has only {} bytes", record.length),
        ));
    }

    let range = call
        .header(RANGE.as_str())
        .and_then(|range| parse_range(range, length));
    let Some((first, count)) = range.unwrap_or(Some((0, length))) else {
        let problem = Problem::new(
            ErrorCode::RangeInvalid,
            format!("there are only {length} bytes"),
        );
        return Err(problem.header(CONTENT_RANGE, format!("bytes */{length}")));
    };

    let wanted = match (first, count == record.length) {
        // Request the whole file rather than a range, so that its hash is verified.
        (0, true) => FileAddress {
            piece: None,
            ..address
        },
        _ => FileAddress {
            piece: Some((begin + first, count)),
            ..address
        },
    };
    let body = match count {
        0 => Body::empty(),
        _ => pool.stream(move |connection, writer| {
            connection.read_to(wanted, writer)?;
            Ok(())
        })?,
    };

    let mut response = reply::bytes(content_type(call.query.get("name")), body);
    // An SVG picture can contain scripts.
    reply::set(
        &mut response,
        CONTENT_SECURITY_POLICY,
        "sandbox; default-src 'none'; style-src 'unsafe-inline'",
    );
    reply::set(&mut response, ACCEPT_RANGES, "bytes");
    reply::set(&mut response, CONTENT_LENGTH, &count.to_string());
    // An attachment, so that no browser shows a stored HTML file as a page of the gateway.
    let name = call
        .query
        .get("name")
        .map_or_else(|| address.file.to_string(), Clone::clone);
    let disposition = format!("attachment; filename*=UTF-8''{}", client::escaped(&name));
    reply::set(&mut response, CONTENT_DISPOSITION, &disposition);

    if range.is_some() {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        let last = first + count.saturating_sub(1);
        reply::set(
            &mut response,
            CONTENT_RANGE,
            &format!("bytes {first}-{last}/{length}"),
        );
    }
    Ok(response)
}

/// Parses a `Range` header into the first byte and the number of bytes.
///
/// Returns `None` if the header should be ignored because it is not a single byte range, and
/// `Some(None)` if the range is empty.
fn parse_range(range: &str, length: u64) -> Option<Option<(u64, u64)>> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let number = |text: &str| text.trim().parse::<u64>().ok();
    let (first, end) = match (first.is_empty(), last.is_empty()) {
        (false, false) => (number(first)?, number(last)?.checked_add(1)?.min(length)),
        (false, true) => (number(first)?, length),
        (true, false) => (length.saturating_sub(number(last)?), length),
        (true, true) => return None,
    };
    Some((first < end).then(|| (first, end - first)))
}

fn upload(call: &Call) -> &ReceivedFile {
    call.file
        .as_ref()
        .expect("the server receives the file first")
}

/// Returns the response to an upload that is not complete yet.
fn incomplete(upload: &ReceivedFile) -> ApiResult {
    let body = json::PartialUploadJson {
        received: upload.received,
        length: upload.length,
    };
    let mut response = (StatusCode::ACCEPTED, axum::Json(body)).into_response();
    if upload.received > 0 {
        reply::set(
            &mut response,
            RANGE,
            &format!("bytes=0-{}", upload.received - 1),
        );
    }
    Ok(response)
}

pub fn put_new(connection: &mut Connection, call: &Call) -> ApiResult {
    let upload = upload(call);
    let created = |file, length, hash| {
        reply::created(
            &format!("/api/v1/files/{file}"),
            json::put_file(file, length, hash),
        )
    };
    if let Some(file) = upload.stored
        && let Some(record) = connection.file(file)?
    {
        return created(file, record.length, record.hash);
    }
    if !upload.is_complete() {
        return incomplete(upload);
    }
    let staged = connection.put_file(&upload.path)?;
    if let Some(name) = call.query.get("name") {
        connection.pin_file(staged.file, NAMED_SECONDS, Some(name.as_bytes()))?;
    }
    upload.keep_id(staged.file);
    created(staged.file, staged.length, staged.hash)
}

/// Stores a file under the UUID in the path, which has to be the UUID derived from its content.
pub fn put(connection: &mut Connection, call: &Call) -> ApiResult {
    let named = address(call)?;
    let upload = upload(call);
    let existing = connection.file(named.file)?;
    if !upload.is_complete() {
        let Some(record) = existing else {
            return incomplete(upload);
        };
        // The file is stored already, so the client need not send the rest.
        connection.claim_files(&[record.hash])?;
        upload.remove();
        return reply::json(json::put_file(named.file, record.length, record.hash));
    }

    let staged = connection.describe(&InputSource::Local(upload.path.clone()))?;
    if named
        != (FileAddress {
            file: staged.file,
            piece: None,
        })
    {
        upload.remove();
        let message = format!("this is the content of file {}", staged.file);
        return Err(Problem::new(ErrorCode::HashMismatch, message).file(staged.file));
    }

    connection.put_file(&upload.path)?;
    upload.remove();
    let status = if existing.is_none() {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok((
        status,
        axum::Json(json::put_file(staged.file, staged.length, staged.hash)),
    )
        .into_response())
}

pub fn delete(connection: &mut Connection, call: &Call) -> ApiResult {
    let file = address(call)?.file;
    let is_deleted = connection.delete_file(file).map_err(Problem::of_change)?;
    reply::json(json::DeletedFileJson {
        id: file.to_string(),
        deleted: is_deleted,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_bytes_is_parsed_as_http_defines_it() {
        assert_eq!(parse_range("bytes=0-0", 10), Some(Some((0, 1))));
        assert_eq!(parse_range("bytes=3-", 10), Some(Some((3, 7))));
        assert_eq!(parse_range("bytes=-4", 10), Some(Some((6, 4))));
        assert_eq!(parse_range("bytes=-40", 10), Some(Some((0, 10))));
        assert_eq!(parse_range("bytes=5-99", 10), Some(Some((5, 5))));
        assert_eq!(parse_range("bytes=10-", 10), Some(None));
        assert_eq!(parse_range("bytes=5-3", 10), Some(None));
        for other in [
            "bytes=-",
            "bytes=1-2,4-5",
            "lines=1-2",
            "bytes=a-b",
            "bytes=0-18446744073709551615",
        ] {
            assert_eq!(parse_range(other, 10), None, "{other}");
        }
    }
}
