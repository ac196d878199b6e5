//! The codes of all errors that nodes, `zg` and the REST API report, except the codes of the
//! ledger, which doc/internals/ledger-rules.md lists.

use crate::DecodeError;
use crate::encoding::numbered;

/// Declares the codes, each with its number, name, HTTP status, exit code and explanation.
macro_rules! error_codes {
    ($($code:ident = $number:literal $word:literal http $status:literal exit $exit:literal: $meaning:literal,)*) => {
        numbered!(
            /// Why a request or a command has failed. Numbers are never reused.
            ErrorCode: u16 { $(#[doc = $meaning] $code = $number $word),* }
        );

        impl ErrorCode {
            /// Returns the status of a gateway's response.
            pub fn http_status(self) -> u16 {
                match self { $(Self::$code => $status),* }
            }

            /// Returns the exit code of `zg`.
            pub fn exit_code(self) -> u8 {
                match self { $(Self::$code => $exit),* }
            }

            /// Returns the explanation in the manual.
            pub fn meaning(self) -> &'static str {
                match self { $(Self::$code => $meaning),* }
            }
        }
    };
}

error_codes! {
    Malformed = 1 "malformed" http 400 exit 1: "the message is malformed",
    UnknownType = 2 "unknown_type" http 400 exit 1: "the receiver does not know this message type",
    NotAllowed = 3 "not_allowed" http 403 exit 1: "the sender's certificate does not allow this message or this node_uuid",
    NotLeader = 4 "not_leader" http 503 exit 1: "the detail is the leader's endpoint and Z85 key, separated by a space; empty if unknown",
    Busy = 5 "busy" http 503 exit 1: "a limit is reached; retry later",
    UnknownJob = 6 "unknown_job" http 404 exit 3: "no such job; if a worker reports this, repeat the request with the job body",
    FileUnknown = 7 "file_unknown" http 404 exit 3: "no such file",
    ExistsDifferent = 8 "exists_different" http 409 exit 1: "the id is already used for different content",
    InvalidRequest = 9 "invalid_request" http 400 exit 2: "the request is inconsistent or breaks a rule",
    Impossible = 10 "impossible" http 400 exit 2: "no worker can ever satisfy the request",
    TooLarge = 11 "too_large" http 413 exit 2: "a limit is exceeded; the detail names it",
    HashMismatch = 12 "hash_mismatch" http 409 exit 1: "the content does not match its hash",
    UploadUnknown = 13 "upload_unknown" http 400 exit 1: "no such upload; start again with `put_begin`",
    DiskFull = 14 "disk_full" http 507 exit 1: "the disk is full",
    StaleEpoch = 15 "stale_epoch" http 400 exit 1: "a newer epoch has been granted to a load balancer",
    NotReady = 16 "not_ready" http 503 exit 1: "the receiver is still starting; retry",
    ReceiptInvalid = 17 "receipt_invalid" http 400 exit 1: "the storage receipt does not prove that the file is stored",
    NotRegistered = 18 "not_registered" http 404 exit 3: "the node is not registered with the leader; register again",
    Excluded = 20 "excluded" http 400 exit 3: "this node was removed, or another process uses the identity of this master",

    // Clients and gateways detect these errors themselves, so they never appear in an `error`
    // message.
    Usage = 100 "usage" http 400 exit 2: "the command line is wrong",
    NotFound = 101 "not_found" http 404 exit 3: "the named item does not exist",
    FieldInvalid = 102 "field_invalid" http 400 exit 2: "a field, parameter or option has an invalid value",
    FieldUnknown = 103 "field_unknown" http 400 exit 2: "there is no such field",
    NodeUnknown = 104 "node_unknown" http 404 exit 3: "no node has this name",
    ChunkUnknown = 105 "chunk_unknown" http 404 exit 3: "the job has no such chunk",
    StateUnknown = 106 "state_unknown" http 404 exit 2: "there is no such state",
    JobIsGraph = 107 "job_is_graph" http 409 exit 2: "one job is needed, but this is a graph",
    ChunksFailed = 108 "chunks_failed" http 500 exit 1: "some chunks of the job did not finish",
    OutputChanged = 109 "output_changed" http 409 exit 1: "a chunk's output differs from the part that was already sent",
    NoLeader = 110 "no_leader" http 503 exit 1: "no master leads, or none answers",
    NoStorage = 111 "no_storage" http 503 exit 1: "no storage node answers",
    OutcomeUnknown = 112 "outcome_unknown" http 504 exit 1: "the change may have been made; repeat it with the same idempotency key",
    TimedOut = 113 "timed_out" http 504 exit 124: "a wait has reached its time limit",
    Interrupted = 114 "interrupted" http 500 exit 130: "the process has received a signal to stop",
    Protocol = 115 "protocol" http 500 exit 1: "an answer violates the protocol",
    Internal = 116 "internal" http 500 exit 1: "the gateway has failed; its log has the cause",
    ClusterUnknown = 117 "cluster_unknown" http 500 exit 1: "no cluster is given or found",
    ClusterInvalid = 118 "cluster_invalid" http 500 exit 1: "the cluster directory cannot be used",
    KeyUnknown = 119 "key_unknown" http 500 exit 3: "the secret key of an account is not on this machine",
    LocalFile = 120 "local_file" http 500 exit 1: "a file of this machine cannot be read or written",
    Exists = 121 "exists" http 409 exit 1: "a file would be overwritten",
    InUse = 122 "in_use" http 409 exit 1: "another process uses the directory",
    System = 123 "system" http 500 exit 1: "the operating system refused an operation",
    Library = 124 "library" http 500 exit 1: "the ZeroMQ library lacks a feature",
    RoleFailed = 125 "role_failed" http 500 exit 1: "a process of `zg dev` or of a server has failed",
    NotStarted = 126 "not_started" http 409 exit 1: "the chunk has not started",
    NotRunning = 127 "not_running" http 409 exit 1: "the chunk is not running",
    SessionLost = 128 "session_lost" http 410 exit 1: "the worker has ended the session",
    AgreementEnded = 129 "agreement_ended" http 409 exit 1: "the agreement has ended before the job",
    JournalUnknown = 130 "journal_unknown" http 404 exit 3: "there is no journal of the ledger",
    JournalIncomplete = 131 "journal_incomplete" http 409 exit 1: "records of the ledger's journal are missing",
    JournalDamaged = 132 "journal_damaged" http 409 exit 1: "the ledger's journal is damaged",
    JournalDifferent = 133 "journal_different" http 409 exit 1: "two journals of the ledger differ",
    Unauthorized = 134 "unauthorized" http 401 exit 1: "the access token is missing or invalid",
    NotAuthorized = 135 "not_authorized" http 403 exit 1: "the token or the signing account does not allow this",
    OriginRefused = 136 "origin_refused" http 403 exit 1: "the request comes from a page of another site",
    PathUnknown = 137 "path_unknown" http 404 exit 3: "the API has no such path",
    MethodNotAllowed = 138 "method_not_allowed" http 405 exit 2: "the path does not have this method",
    Moved = 139 "moved" http 308 exit 1: "the resource has moved to another address",
    LimitInvalid = 140 "limit_invalid" http 400 exit 2: "the size of the page is out of range",
    JsonMalformed = 141 "json_malformed" http 400 exit 2: "the body is not a JSON object",
    BodyMalformed = 142 "body_malformed" http 400 exit 1: "the body is incomplete",
    BodyTooLarge = 143 "body_too_large" http 413 exit 2: "the body exceeds its limit",
    ContentTypeUnsupported = 144 "content_type_unsupported" http 415 exit 2: "the body is form data instead of the file's content",
    PartMissing = 145 "part_missing" http 409 exit 1: "a part of an upload would leave a gap",
    RangeInvalid = 146 "range_invalid" http 416 exit 2: "the range is outside the file",
    TasksUnavailable = 147 "tasks_unavailable" http 503 exit 1: "the gateway cannot sign for the task API",
}

impl DecodeError {
    /// Returns the code of the `error` that answers the frame.
    pub fn code(self) -> ErrorCode {
        match self {
            Self::UnknownType { .. } => ErrorCode::UnknownType,
            Self::UnknownField => ErrorCode::Malformed,
            Self::NotTaken { .. } => ErrorCode::NotAllowed,
            Self::Short { .. }
            | Self::HeaderShort { .. }
            | Self::HeaderBeyondFrame { .. }
            | Self::Body { .. } => ErrorCode::Malformed,
        }
    }
}
