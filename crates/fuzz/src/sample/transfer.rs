//! Messages that transfer files.

use wire::*;

use super::subject::{CLIENT, STORAGE, STREAM, WORKER, stored_file};

/// Returns file transfers and streams, from both sides.
pub(super) fn transfers() -> Vec<Vec<u8>> {
    let file = stored_file(b"input");
    let file_uuid = file.file;
    let file_length = file.length;
    let hash = file.hash;
    let request = FileRequest {
        file_uuid,
        request: 1,
        ..FileRequest::DEFAULT
    };
    let mut receipts = Writer::new();
    receipts.plain(&file.receipts[0]);

    let packet = StreamPacket {
        stream: STREAM,
        limit: 100,
        round: 1,
        ..StreamPacket::DEFAULT
    };

    vec![
        packet.frame(CLIENT, b"input"),
        StreamPacket {
            is_from_worker: true,
            ..packet
        }
        .frame(WORKER, b"output"),
        request.frame(CLIENT, b""),
        request.seed_frame(CLIENT, b""),
        FileRequest {
            part: FilePart::Outline as u32,
            ..request
        }
        .frame(WORKER, b""),
        FileResponse {
            file_uuid,
            file_length,
            request: 1,
            ..FileResponse::DEFAULT
        }
        .frame(STORAGE, b""),
        PutBegin {
            request: 1,
            upload: 6,
            file_length,
            hash,
            is_checked: true,
            ..PutBegin::DEFAULT
        }
        .frame(CLIENT, b""),
        PutBegin {
            request: 1,
            upload: 6,
            ..PutBegin::DEFAULT
        }
        .frame(WORKER, b""),
        PutBlock {
            upload: 6,
            ..PutBlock::DEFAULT
        }
        .frame(CLIENT, b""),
        PutCommit {
            request: 1,
            upload: 6,
            file_length,
            hash,
            ..PutCommit::DEFAULT
        }
        .frame(CLIENT, b""),
        PutGrant {
            request: 1,
            upload: 6,
            credit: 4,
            ..PutGrant::DEFAULT
        }
        .frame(STORAGE, b""),
        PutAck {
            upload: 6,
            contiguous: file_length,
            credit: 4,
            ..PutAck::DEFAULT
        }
        .frame(STORAGE, b""),
        PutDone {
            request: 1,
            upload: 6,
            file_length,
            hash,
            ..PutDone::DEFAULT
        }
        .frame(STORAGE, &receipts.bytes),
        HaveRequest {
            request: 1,
            num_files: 1,
            ..HaveRequest::DEFAULT
        }
        .frame(CLIENT, &file.file.0),
        HaveResponse {
            request: 1,
            ..HaveResponse::DEFAULT
        }
        .frame(STORAGE, &[1]),
    ]
}
