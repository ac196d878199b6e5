//! The exact bytes of the messages of the original protocol (the "seed"), and compatibility with
//! older and newer peers.

use wire::job::JobBody;
use wire::record::InputCounts;
use wire::{
    DecodeError, ErrorCode, FilePart, FileRequest, FileResponse, FixedPart, JobId, Kind, Message,
    NodeId, WorkerRequest, WorkerStatus, error_frame, hex, parse_hex,
};

fn node() -> NodeId {
    "00112233-4455-6677-8899-aabbccddeeff".parse().unwrap()
}

fn job() -> JobId {
    "01234567-89ab-cdef-0123-456789abcdef".parse().unwrap()
}

const NODE: &str = "7766554433221100ffeeddccbbaa9988";
const JOB: &str = "efcdab8967452301efcdab8967452301";

#[test]
fn worker_status_has_the_bytes_of_the_original_protocol() {
    let status = WorkerStatus {
        job_uuid: job(),
        state: 3,
        ..WorkerStatus::DEFAULT
    };
    assert_eq!(
        hex(&status.seed_frame(node(), b"")),
        format!("02{NODE}2a00000000000000{JOB}03")
    );
    let full = status.frame(node(), b"");
    assert_eq!(hex(&full[..17]), format!("02{NODE}"));
    assert_eq!(hex(&full[25..42]), format!("{JOB}03"));
}

#[test]
fn a_worker_status_has_the_input_counters() {
    let counts = InputCounts {
        opens_passthrough: 1,
        opens_cached: 2,
        opens_waited: 3,
        reads_failed: 4,
        bytes_served: 5,
        bytes_fetched: 6,
        opens_missed: 7,
        cache_bytes: 8,
        cache_bytes_max: 9,
    };
    let frame = counts.add_to(WorkerStatus::DEFAULT).frame(node(), b"");
    let numbers: String = (1..=6)
        .map(|number| format!("0{number}00000000000000"))
        .collect();
    assert_eq!((hex(&frame[110..158]), frame.len()), (numbers, 242));
    let Ok(Message::WorkerStatus(status, _)) = Message::decode(&frame) else {
        panic!("not a worker_status")
    };
    assert_eq!(InputCounts::from_status(&status), counts);
}

#[test]
fn worker_request_begins_with_the_seeds_fields() {
    let request = WorkerRequest {
        job_uuid: job(),
        program_length: 2,
        ..WorkerRequest::DEFAULT
    };
    let frame = request.seed_frame(node(), b"#!");
    assert_eq!(
        hex(&frame),
        format!("01{NODE}3900000000000000{JOB}020000000000000000000000000000002321")
    );
}

/// Returns the bytes that the manual gives after `words`, for the uuid of its example.
fn documented_uuid(words: &str) -> &'static str {
    let manual = include_str!("../../doc/internals/wire.md");
    let (_, rule) = manual.split_once(words).expect("the manual has the rule");
    let (_, rest) = rule.split_once("sent there as `").expect("an example");
    &rest[..32]
}

#[test]
fn a_request_with_uuids_as_the_manual_shows_them_names_its_job_and_its_input() {
    let in_fixed_part = documented_uuid("In a fixed part, a uuid");
    let in_body = documented_uuid("In a body, a uuid");
    let lengths = "02000000000000000100000000000000";
    let frame = format!("01{NODE}3900000000000000{in_fixed_part}{lengths}2321{in_body}");

    let frame = parse_hex(&frame).unwrap();
    let Ok(Message::WorkerRequest(request, body)) = Message::decode(&frame) else {
        panic!("not a worker_request")
    };
    let body = JobBody::decode(body, request.program_length, request.num_input_files).unwrap();

    let uuid = "01234567-89ab-cdef-0011-223344556677";
    assert_eq!(request.job_uuid.to_string(), uuid);
    assert_eq!(body.inputs, [uuid.parse::<wire::FileId>().unwrap()]);
}

#[test]
fn file_messages_have_a_short_and_a_long_form() {
    let file = wire::FileId(job().0);
    let request = FileRequest {
        file_uuid: file,
        ..FileRequest::DEFAULT
    };
    assert_eq!(
        hex(&request.seed_frame(node(), b"")),
        format!("03{NODE}2900000000000000{JOB}")
    );

    let outline = FileRequest {
        offset: 32,
        length: 64,
        request: 7,
        part: FilePart::Outline as u32,
        accepts_compressed: true,
        ..request
    };
    let fields = "200000000000000040000000000000000700000000000000010000000100000000000000";
    assert_eq!(
        hex(&outline.frame(node(), b"")),
        format!("03{NODE}4d00000000000000{JOB}{fields}")
    );

    let response = FileResponse {
        file_uuid: file,
        file_length: 5,
        ..FileResponse::DEFAULT
    };
    assert_eq!(
        hex(&response.seed_frame(node(), b"")),
        format!("04{NODE}3100000000000000{JOB}0500000000000000")
    );
    assert_eq!(response.frame(node(), b"").len(), 77);
}

#[test]
fn fields_missing_in_seed_messages_have_their_defaults() {
    let frame = WorkerRequest {
        job_uuid: job(),
        ..WorkerRequest::DEFAULT
    }
    .seed_frame(node(), b"body");
    let Ok(Message::WorkerRequest(request, body)) = Message::decode(&frame) else {
        panic!("not a worker_request")
    };
    assert_eq!(
        (request.first, request.count, request.chunk_count),
        (0, 1, 1)
    );
    assert_eq!((request.attempt, request.epoch, body), (1, 0, &b"body"[..]));
    assert_eq!(request.header.sender(), node());
}

#[test]
fn an_incomplete_field_has_its_default() {
    let request = WorkerRequest {
        first: 7,
        count: 9,
        ..WorkerRequest::DEFAULT
    };
    let mut frame = request.frame(node(), b"");
    // `first` ends at 61, `count` at 65: cut in the middle of `count`.
    frame.truncate(63);
    frame[17..25].copy_from_slice(&63u64.to_le_bytes());
    let Ok(Message::WorkerRequest(request, _)) = Message::decode(&frame) else {
        panic!("not a worker_request")
    };
    assert_eq!((request.first, request.count), (7, 1));
}

#[test]
fn fields_of_a_newer_peer_are_skipped() {
    let mut frame = FileRequest {
        offset: 3,
        ..FileRequest::DEFAULT
    }
    .frame(node(), b"");
    frame.extend_from_slice(b"newer fields, then ");
    let header_length = frame.len() as u64;
    frame[17..25].copy_from_slice(&header_length.to_le_bytes());
    frame.extend_from_slice(b"body");
    let Ok(Message::FileRequest(request, body)) = Message::decode(&frame) else {
        panic!("not a file_request")
    };
    assert_eq!((request.offset, body), (3, &b"body"[..]));
}

#[test]
fn wrong_lengths_are_refused() {
    assert_eq!(
        Message::decode(b"").unwrap_err(),
        DecodeError::Short { length: 0 }
    );
    assert_eq!(
        Message::decode(&[2; 24]).unwrap_err(),
        DecodeError::Short { length: 24 }
    );

    let mut frame = FileRequest::DEFAULT.seed_frame(node(), b"");
    frame[17..25].copy_from_slice(&40u64.to_le_bytes());
    assert_eq!(
        Message::decode(&frame).unwrap_err(),
        DecodeError::HeaderShort {
            kind: "FileRequest",
            header_length: 40,
            min: 41
        }
    );

    for length in [42, u64::MAX] {
        frame[17..25].copy_from_slice(&length.to_le_bytes());
        let error = DecodeError::HeaderBeyondFrame {
            kind: "FileRequest",
            header_length: length,
            length: 41,
        };
        assert_eq!(Message::decode(&frame).unwrap_err(), error);
    }
}

#[test]
fn unknown_message_numbers_are_errors() {
    for number in (0..=255u8).filter(|number| Kind::from_number(*number).is_none()) {
        let mut frame = vec![0; 100];
        frame[0] = number;
        assert_eq!(
            Message::decode(&frame).unwrap_err(),
            DecodeError::UnknownType { number }
        );
    }
    assert!(Kind::from_number(0).is_none());
}

#[test]
fn an_error_has_a_code_and_a_detail() {
    let frame = error_frame(
        node(),
        ErrorCode::UnknownJob,
        Some(Kind::WorkerRequest),
        9,
        job(),
        "no job 5",
    );
    let Ok(Message::Error(error, detail)) = Message::decode(&frame) else {
        panic!("not an error")
    };
    assert_eq!(
        ErrorCode::from_number(error.code),
        Some(ErrorCode::UnknownJob)
    );
    assert_eq!(
        (error.regarding, error.request, error.job_uuid, detail),
        (1, 9, job(), &b"no job 5"[..])
    );
}

#[test]
fn hexadecimal_is_parsed() {
    assert_eq!(parse_hex("00ff10").unwrap(), [0, 255, 16]);
    assert_eq!(parse_hex("0"), None);
    assert_eq!(parse_hex("zz"), None);
}
