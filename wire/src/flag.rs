//! Values and bits of message fields. `doc/wire.md` explains them.

use crate::status::numbered;

/// `file_request.part`: the outline.
pub const PART_OUTLINE: u32 = 1;
/// `file_request.part`: the content, even of a copy that was found damaged.
pub const PART_DAMAGED: u32 = 2;
/// `file_response.flags`: the range is part of the outline.
pub const RESPONSE_OUTLINE: u32 = 1;
/// `inventory.flags`: the worker cannot run containers.
pub const INVENTORY_NO_CONTAINERS: u32 = 1;
/// `inventory.flags`: the worker has stopped, and no programs are running. The list is empty.
pub const INVENTORY_STOPPED: u32 = 2;
/// `worker_request.flags`: the body is omitted.
pub const REQUEST_KNOWN: u32 = 1;
/// `lost.flags`: a newer boot of the worker has been seen.
pub const LOST_NEWER_BOOT: u32 = 1;
/// `lost.flags`: the worker was stopped. Its chunks run again, which does not count towards their crash limit.
pub const LOST_STOPPED: u32 = 2;
/// `leader_heartbeat.flags`: the sender is the leader.
pub const HEARTBEAT_LEADER: u32 = 1;
/// `read_output.flags`: the input of the session ends with this message.
pub const SESSION_INPUT_ENDS: u32 = 1;
/// `read_output.flags`: end the command of the session.
pub const SESSION_ENDS: u32 = 2;
/// `read_output.flags`: start the command of the session, unless it has started.
pub const SESSION_STARTS: u32 = 4;
/// `read_output.flags`: stop the program of this attempt, so that the chunk starts again.
pub const READ_REQUEUE: u32 = 8;
/// `watch.flags`: start with a snapshot.
pub const WATCH_FRESH: u32 = 1;
/// `watch_batch.flags`: this is a snapshot.
pub const BATCH_SNAPSHOT: u32 = 1;
/// `put_begin.flags`: read and verify an existing copy again.
pub const PUT_CHECKED: u16 = 1;
/// `put_commit.flags`: the sender is a storage node that makes a copy.
pub const COMMIT_COPY: u32 = 1;
/// `have_request.flags`: read and verify the files again.
pub const HAVE_READ: u32 = 1;
/// `drop_files.flags`: the files are already missing or damaged.
pub const DROP_LOST: u32 = 1;
/// `reconcile_files.flags`: users have deleted these files, so their space is freed sooner than usual.
pub const RECONCILE_REMOVED: u32 = 1;
/// `pin_file.flags`: delete the file if it is unreferenced.
pub const PIN_DELETE: u32 = 1;
/// `change_node.change`.
pub const NODE_DRAIN: u8 = 1;
pub const NODE_UNDRAIN: u8 = 2;
pub const NODE_FORGET: u8 = 3;
pub const NODE_LEAVE: u8 = 4;
/// `change_node.flags`: remove the node even if it holds the last copy of some files.
pub const FORGET_FILES: u32 = 1;
/// `change_access.change`.
pub const ACCESS_INVITE: u8 = 1;
pub const ACCESS_JOIN: u8 = 2;
pub const ACCESS_REMOVE: u8 = 3;
pub const ACCESS_REVOKE: u8 = 4;
pub const ACCESS_UNIX_USER: u8 = 5;
pub const ACCESS_TOKEN: u8 = 6;
pub const ACCESS_REVOKE_JOINED: u8 = 7;
/// `change_job.change`.
pub const JOB_HOLD: u8 = 1;
pub const JOB_RELEASE: u8 = 2;
pub const JOB_PRIORITY: u8 = 3;
pub const JOB_RUNNING_MAX: u8 = 4;
pub const JOB_BEGIN: u8 = 5;
pub const JOB_TIME_LIMIT: u8 = 6;
pub const JOB_MEMORY: u8 = 7;
/// `put_grant.flags`: the file already exists.
pub const GRANT_EXISTS: u32 = 1;
/// `query.flags` for jobs: include jobs that have ended.
pub const QUERY_ALL: u32 = 1;
/// `query.flags` for jobs and files: newest first; `after` is then the oldest one received so far.
pub const QUERY_NEWEST: u32 = 2;
/// `query.flags` for jobs: include those of other accounts.
pub const QUERY_ALL_USERS: u32 = 8;
/// `query.flags` for segments: move the records of all ended chunks to storage now.
pub const QUERY_SEAL: u32 = 4;

numbered!(
    /// `query.subject`.
    Subject: u16 {
        Jobs = 1 "jobs",
        Job = 2 "job",
        Chunks = 3 "chunks",
        Files = 4 "files",
        File = 5 "file",
        Nodes = 6 "nodes",
        Status = 7 "status",
        Inputs = 8 "inputs",
        Segments = 9 "segments",
        /// The ledger's view at the path in the query's body. The answer is one record of three strings: an error code
        /// (empty on success), the view as JSON or the error message, and the key at which the next page starts.
        Ledger = 10 "ledger",
        /// For each state except waiting, the set of a job's chunks in that state.
        States = 11 "states",
        /// Running chunks, as of the workers' last heartbeats; each is preceded by the uuid of its job.
        Running = 12 "running",
        /// The inputs of a job as in its spec, each preceded by the uuid of its file.
        JobInputs = 13 "job inputs",
        /// Runs that left outputs but did not become their chunk's result: earlier attempts and canceled runs.
        Remains = 14 "remains",
        /// The jobs that use a file, directly or in a tree.
        FileUsers = 15 "file_users",
        /// For operators: all accounts, starting with the unnamed operators' account.
        Accounts = 16 "accounts",
        /// The account of the sender. The answer has no record if the sender is an operator.
        OwnAccount = 17 "own account",
        /// Checks which files an account may read. The query's body has a key of the account, then the uuids of the
        /// files; the answer has one bit per file.
        Readable = 18 "readable",
        /// Administrative changes and refused requests, newest first.
        Events = 19 "events",
        /// For storage nodes and masters: the 32-byte key with which receipts are created and verified.
        ReceiptKey = 20 "receipt key",
        /// The account that owns the access token whose public key is in the query's body. The record lists only that
        /// key. The answer has no record if there is no such token.
        TokenOwner = 21 "token owner",
        /// The `submit_job` message of a job, as its owner sent it. Masters keep this message only for the newest jobs.
        Definition = 22 "definition",
        /// The ledger's journal from byte `after` on, as one string. An empty string marks the end of the journal.
        Journal = 23 "journal",
        /// For workers: checks which files the trees among a job's inputs may show. The query's body has the uuids of
        /// the files; the answer is one string with a bit for each.
        Shown = 24 "shown",
    }
);

numbered!(
    /// `watch.subject`.
    WatchSubject: u16 { Dispatch = 0 "dispatch", Job = 1 "job" }
);

numbered!(
    /// `read_output.stream`.
    OutputStream: u8 { Output = 1 "stdout", Error = 2 "stderr" }
);
