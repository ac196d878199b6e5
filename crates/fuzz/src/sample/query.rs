//! Queries, watches, and requests about running chunks.

use wire::query::*;
use wire::stream::{SessionCommand, StreamPurpose, TerminalSize};
use wire::*;

use super::subject::{BALANCER, CLIENT, JOBS, KEYS, STREAM, WORKER, stored_file};

/// Returns one query of each kind.
pub fn typed_queries() -> Vec<AnyQuery> {
    let job = JOBS[0];
    let file = stored_file(b"input").file;
    let page = Paging::new(1, 3);

    vec![
        ListJobs {
            with_ended: true,
            page,
            ..ListJobs::default()
        }
        .into(),
        GetJob { job }.into(),
        FindJob {
            word: "last".into(),
            is_for_change: true,
        }
        .into(),
        ListChunks { job, page }.into(),
        ListSegments {
            job,
            wants_all: true,
            page,
        }
        .into(),
        ListStates { job, page }.into(),
        ListPartialOutputs {
            job,
            first_chunk: 1,
            page,
        }
        .into(),
        ListJobInputs { job, page }.into(),
        GetDefinition { job }.into(),
        GetStudy { job }.into(),
        ListRunning {
            worker: WORKER,
            page,
        }
        .into(),
        ListFiles {
            is_newest_first: true,
            page,
        }
        .into(),
        GetFile { file }.into(),
        ListFileUsers { file, page }.into(),
        CheckReadable {
            key: KEYS[2],
            files: vec![file],
        }
        .into(),
        CheckShown {
            job,
            files: vec![file],
        }
        .into(),
        CheckStored { files: vec![file] }.into(),
        ListNodes { page }.into(),
        ListInputCounts { page }.into(),
        ListCapabilityReports { page, node: None }.into(),
        RequestFiles {
            job: JOBS[0],
            known: 0,
            paths: vec![b"/home/ann/data".to_vec()],
        }
        .into(),
        wire::query::ShareReads {
            job: JOBS[0],
            layer: file,
            command: wire::Hash([2; 32]),
            read: wire::workspace::LayerReads {
                blocks: vec![(0, 0), (3, 1)],
            },
        }
        .into(),
        ListAsking {
            served: None,
            computer: wire::Hash([1; 32]),
            is_uploading: true,
        }
        .into(),
        FindShared {
            directories: vec![b"/data".to_vec()],
            ..FindShared::default()
        }
        .into(),
        FindWanted {
            workers: vec![WORKER],
        }
        .into(),
        GetStatus.into(),
        ListAccounts { page }.into(),
        GetOwnAccount.into(),
        FindTokenOwner { key: KEYS[2] }.into(),
        ListEvents { page }.into(),
        GetReceiptKey.into(),
        ViewLedger {
            path: "accounts".into(),
        }
        .into(),
        ReadJournal { position: 1 }.into(),
    ]
}

/// Returns queries and watches.
pub(super) fn queries() -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    for (request, query) in (1..).zip(typed_queries()) {
        frames.push(
            Query {
                request,
                ..Query::DEFAULT
            }
            .frame(CLIENT, &query.to_record()),
        );
    }

    frames.push(
        ReadOutput {
            job_uuid: JOBS[0],
            attempt: 1,
            stream: 1,
            ..ReadOutput::DEFAULT
        }
        .frame(CLIENT, b""),
    );
    frames.push(
        RequeueChunk {
            job_uuid: JOBS[0],
            attempt: 1,
            ..RequeueChunk::DEFAULT
        }
        .frame(CLIENT, b""),
    );
    frames.push(open_stream(CLIENT, &session()));
    frames.push(
        ExplainJob {
            job_uuid: JOBS[0],
            ..ExplainJob::DEFAULT
        }
        .frame(CLIENT, b""),
    );

    for is_fresh in [false, true] {
        let watch = Watch {
            request: 7,
            is_fresh,
            ..Watch::DEFAULT
        };
        frames.push(watch.frame(BALANCER, b""));
        frames.push(
            Watch {
                job_uuid: JOBS[0],
                ..watch
            }
            .frame(CLIENT, b""),
        );
    }
    frames
}

/// Returns a request for a stream. When the leader sends it, its body is a `StreamOrder`.
pub(super) fn open_stream(sender: NodeId, body: &[u8]) -> Vec<u8> {
    let fixed = OpenStream {
        request: 1,
        job_uuid: JOBS[0],
        attempt: 1,
        stream: STREAM,
        ..OpenStream::DEFAULT
    };
    fixed.frame(sender, body)
}

pub(super) fn session() -> Vec<u8> {
    let command = SessionCommand {
        terminal_type: b"dumb".to_vec(),
        words: vec![b"sh".to_vec()],
        terminal: Some(TerminalSize {
            rows: 24,
            columns: 80,
        }),
    };
    StreamPurpose::Session(command).to_record()
}
