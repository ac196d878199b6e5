//! The table of all messages.
//!
//! The table is the only definition of the messages: number, senders, fields with their defaults,
//! and body. `messages!` generates their types, and `doc/internals/wire.md` is generated from it.
//! Numbers are never reused. Kinds 1 to 4 come from the original protocol (called "the seed" in
//! names): their original fields come first, and newer fields are appended.
//!
//! A *boot* is one run of a node's process. An *epoch* is the period in which one load balancer is
//! the primary. A *seal* is a MAC which proves that chunks were assigned to a worker, and a
//! *receipt* is one which proves that a file is stored durably. A *tree* is a stored file that
//! describes a directory; a *segment* is one that holds the records of ended chunks.

mod error_code;
mod header;
mod inbound;
mod refusal;
mod table;

pub use error_code::ErrorCode;
pub use header::{FixedPart, GenericMessage, HEADER_SIZE, Header, UuidHalves};
pub use inbound::{ToClient, ToLoadBalancer, ToMaster, ToMember, ToStorage, ToWorker};
pub use refusal::{error_frame, refusal};
pub use table::{FieldRow, KindRow};

use self::header::{Bit16, Bit32};
use self::table::messages;
use crate::{BootNonce, ClientKey, FileId, Hash, JobId, NodeId, StreamId};

messages! {
    /// Assigns a range of chunks of one job to a worker. If `count` is 0, the assignment with this
    /// sequence number has been withdrawn, and the worker only acknowledges the number.
    1 WorkerRequest "worker_request" from [LoadBalancer] min 57 {
        job_uuid: JobId;
        /// Length of the program in the body, in bytes; 0 = the body has no program, and the job's
        /// spec names the one to run.
        program_length: u64;
        num_input_files: u64;
        /// Index of the first chunk.
        first: u32;
        count: u32 = 1;
        /// Number of chunks of the whole job.
        chunk_count: u32 = 1;
        attempt: u32 = 1;
        /// Epoch of the load balancer that assigns the range; 0 = the sender implements only the
        /// original protocol (message kinds 1 to 4).
        epoch: u64;
        /// Sequence number of the request; 0 = not numbered. In each epoch, the requests to one
        /// boot of a worker are numbered 1, 2, 3, without gaps.
        sequence: u64;
        /// Boot of the worker that the request is for; 0 = any.
        worker_boot: BootNonce;
        /// Number of the job, as shown to users.
        job_number: u64;
        /// The body is omitted because this boot of the worker already has it.
        is_known: Bit32;
        /// Unix user id under which the job's programs run if the worker can change its user. 0
        /// without a name = no user is stated.
        user_id: u32;
        /// Name of this Unix user, padded with zeros. Empty = the cluster allocated the id to the
        /// job's account, and the machine must have no such user.
        user_name: [u8; 32];
        /// MAC which proves that these chunks were assigned to this worker. The worker sends it
        /// back with the results.
        seal: [u8; 16];
        /// Memory for each chunk of the job from now on, in bytes; 0 = as in the spec.
        memory: u64;
        /// Time limit for each chunk of the job, including running ones, in milliseconds; 0 = as in
        /// the spec, 2^64 - 1 = none.
        time_limit_ms: u64;
        /// 0 = each chunk holds resources of its own. Otherwise the chunks are prefetched behind
        /// this many chunks of the job that hold resources.
        behind: u32;
        /// Name of the job's account, padded with zeros; empty for the first account.
        account: [u8; 32];
        /// The worker belongs to a different account than the job, so the job has no access to the
        /// worker's files or network.
        is_foreign: bool;
        /// The chunks use resources that are reserved for another job, so their time limit cannot
        /// be extended.
        is_backfill: bool;
        /// The job has the account to which the worker belongs. A worker for all accounts belongs
        /// to the first.
        is_of_owner: bool;
    } body "The job body (see below): program, input uuids, spec. Omitted if `is_known` is set, or if `count` is 0."

    /// Reports the state of a node (`job_uuid` zero) or of chunks of a job. With `num_runs` > 0 it
    /// carries a batch of results to the masters; all results of a batch have the same job, state
    /// and attempt. A batch in the state canceled or writing_back only records outputs, and does
    /// not change the state of any chunk; writing_back marks the output that a running program has
    /// written so far.
    2 WorkerStatus "worker_status" from [Worker LoadBalancer Storage] min 42 {
        job_uuid: JobId;
        /// 0 idle, 1 accepted, 2 fetching, 3 running, 4 writing_back, 5 succeeded, 6 failed, 7
        /// canceled, 8 killed, 9 lost.
        state: u8;
        boot: BootNonce;
        /// Epoch in which the chunks were assigned; in a heartbeat, the highest epoch seen.
        epoch: u64;
        /// Highest sequence number processed in that epoch.
        seen_sequence: u64;
        /// Highest log index that confirmed results or canceled chunks of this worker. The worker
        /// no longer holds those chunks.
        confirmed_index: u64;
        /// Identifies a batch of results until it is confirmed.
        batch: u64;
        attempt: u32 = 1;
        first: u32;
        count: u32 = 1;
        /// Length of the credit at the start of the body, in bytes; 0 = there is none.
        credit_length: u32;
        num_runs: u32;
        num_files: u32;
        /// Heartbeat: number of running ranges in the body.
        num_items: u32;
        /// Number of opens of input files whose reads bypass the worker. This counter and the next
        /// five start at 0 with each boot, and are sent with heartbeats and results.
        opens_passthrough: u64;
        /// Number of opens of input files whose reads go through the worker.
        opens_cached: u64;
        /// Opens that had to wait for the file; each is also counted in one of the two fields
        /// above.
        opens_waited: u64;
        /// Opens and reads that failed.
        reads_failed: u64;
        /// Input bytes served by the worker.
        bytes_served: u64;
        /// Input bytes fetched from storage.
        bytes_fetched: u64;
        /// The disk is almost full: a storage node accepts no new input files, and a worker starts
        /// no chunks.
        is_full: bool;
        num_seals: u32;
        /// Opens of input files whose content was not in the worker's cache, counted like
        /// `opens_cached`.
        opens_missed: u64;
        /// Disk space that the worker's cache uses, in bytes.
        cache_bytes: u64;
        /// The quota of the worker's cache, in bytes.
        cache_bytes_max: u64;
        /// A write to the disk takes many seconds, so the node accepts no new work.
        is_stalled: bool;
        /// Bytes that are free on the disk of a worker or storage node.
        disk_free: u64;
        /// Size of the node's disk, in bytes; 0 = unknown.
        disk_size: u64;
        /// The worker is unhealthy, so it starts no chunks.
        is_unhealthy: bool;
        /// Heartbeat: number of CPUs of the worker's whole machine; 0 = this field and the next
        /// five are unknown.
        machine_cpus: u32;
        /// The CPUs that all programs on the machine use, in thousandths.
        machine_cpus_used_milli: u32;
        /// The memory of the machine, in bytes.
        machine_memory: u64;
        /// The memory of the machine that is not available to new programs, in bytes.
        machine_memory_used: u64;
        /// Number of GPUs of the machine.
        machine_gpus: u32;
        /// Number of GPUs that the worker's chunks hold, or that other programs occupy.
        machine_gpus_used: u32;
        /// The worker is unhealthy because it cannot reach the masters, and has no queued chunks
        /// left. It cannot report results, so its chunks count as lost.
        is_leaderless: bool;
        /// Number of files that a storage node has found damaged and still keeps aside.
        damaged_files: u32;
    } body "Results: `num_seals` seals (u32 first, u32 count, 16 bytes), one for each assignment that the chunks belong to; `num_files` stored files with receipts; then `num_runs` runs (see Results below). Heartbeat: the credit (only to load balancers), `num_items` chunk items, then varints for each chunk in these items: its run time so far in us, and either 0, or 1 plus the thousandths of a CPU that it uses, then its memory in bytes, its CPU time so far in us, and its peak memory in bytes. The varints of the last chunks may be omitted."

    /// Requests a file, or a range of it. The original 41-byte form is answered with the whole
    /// content in one multipart message.
    3 FileRequest "file_request" from [Master LoadBalancer Worker Storage Gateway Client] min 41 {
        file_uuid: FileId;
        offset: u64;
        /// Number of bytes to return, at most 1 MiB.
        length: u64 = crate::limit::BLOCK_SIZE as u64;
        /// Chosen by the sender and repeated in the answer.
        request: u64;
        /// The part to read: 0 = the content; 1 = the outline; 2 = the content, even from a replica
        /// that was found damaged. The outline is the list of the 32-byte BLAKE3 chaining values of
        /// the file's 1 MiB blocks, and is empty for a file of one block. `offset` and `length`
        /// refer to the chosen part.
        part: u32;
        /// The answer may be compressed.
        accepts_compressed: Bit32;
        /// The sender cannot verify this range of the content, so a storage node verifies it first.
        is_checked: Bit32;
    } body "None."

    /// Answers `file_request`. The content follows in further frames of at most 1 MiB each.
    4 FileResponse "file_response" from [Master Worker Storage] min 49 {
        file_uuid: FileId;
        /// Length of the whole file.
        file_length: u64;
        offset: u64;
        request: u64;
        /// 0 = the range follows; otherwise an error code.
        status: u32;
        /// The range is part of the outline.
        is_outline: Bit32;
        /// 0 = the range follows uncompressed. Otherwise it follows as one Zstandard frame, and
        /// this is its uncompressed length.
        plain_length: u32;
    } body "None; content in further frames."

    /// Reports that a message was refused, and why.
    5 Error "error" from [Master LoadBalancer Worker Storage Gateway Client] min 52 {
        /// Number of the refused request; 0 if it had none.
        request: u64;
        /// Error code, see Numbers below.
        code: u16;
        /// Kind of the refused message.
        regarding: u8;
        job_uuid: JobId;
    } body "Details as UTF-8 text, including the value that was refused."

    /// Registers a boot of a node with the masters. They add the boot to their log if it is new.
    6 NodeHello "node_hello" from [Master LoadBalancer Worker Storage Gateway] min 106 {
        request: u64;
        boot: BootNonce;
        role: u8;
        /// CURVE public key of the node's sockets.
        public_key: ClientKey;
        pid: u32;
        /// Thousandths of a cpu.
        cpus_milli: u32;
        /// Memory in bytes.
        memory: u64;
        /// The node that registers. Repeats `node_uuid` from the header, so that a forwarded copy
        /// still identifies the node.
        subject: NodeId;
        /// Storage nodes only: share of the files that this node gets, relative to the weights of
        /// the others; 0 counts as 1.
        weight: u32;
        /// Workers only: how programs are isolated from the machine: 0 none, 1 user (unprivileged
        /// user namespaces), 2 full (namespaces created by root).
        sandbox: u8;
        /// Workers only: the worker cannot isolate the programs of different accounts from each
        /// other, so it serves only the account that invited it.
        serves_one_account: bool;
    } body "The record `NodeNames`."

    /// Answers `node_hello` once the boot is in the log. A worker starts with `index` as its
    /// `confirmed_index`.
    7 NodeWelcome "node_welcome" from [Master] min 57 {
        request: u64;
        /// The leader's commit index.
        index: u64;
        term: u64;
        /// Version of the list of nodes; rises with each change.
        nodes_version: u64;
        /// Number of replicas that each file should have, if the cluster has that many storage
        /// nodes.
        replicas: u32 = crate::limit::REPLICAS_DEFAULT;
        /// Load balancers and storage nodes only: number of keys in the body.
        num_keys: u32;
        /// Load balancers only: the key with which they seal assignments.
        seal_key: Hash;
        /// The generation of the cluster: see `RestoreRecord`.
        generation: u64;
    } body "A record with the `NodeRecord`s of all masters, load balancers and storage nodes, then the public keys that may connect. Each has: key, node uuid, u64 account, u8 role (0 = the key is revoked)."

    /// Lists all chunks that a worker holds. The worker sends it to a load balancer when it
    /// connects, when it sees a newer epoch, and in answer to `inventory_request`.
    8 Inventory "inventory" from [Worker] min 65 {
        boot: BootNonce;
        epoch: u64;
        seen_sequence: u64;
        confirmed_index: u64;
        /// Length of the credit at the start of the body, in bytes; 0 = there is none.
        credit_length: u32;
        num_items: u32;
        /// The worker has stopped: no programs are running, and the list is empty.
        has_stopped: bool;
    } body "The credit (see below), then `num_items` chunk items: chunks that are queued, running, or ended but not yet confirmed."

    /// Announces the epoch of a primary load balancer and requests the worker's `inventory`.
    9 InventoryRequest "inventory_request" from [LoadBalancer] min 33 {
        epoch: u64;
    } body "None."

    /// Takes back those chunks of a range that the worker has not started yet.
    10 Retract "retract" from [LoadBalancer] min 73 {
        job_uuid: JobId;
        first: u32;
        count: u32;
        epoch: u64;
        sequence: u64;
        worker_boot: BootNonce;
    } body "None."

    /// Answers `retract` with the chunks of the range that the worker still holds.
    11 RetractAnswer "retract_answer" from [Worker] min 69 {
        boot: BootNonce;
        epoch: u64;
        /// Sequence number of the `retract` that this answers.
        sequence: u64;
        seen_sequence: u64;
        confirmed_index: u64;
        /// Length of the credit at the start of the body, in bytes; 0 = there is none.
        credit_length: u32;
    } body "The credit, then the chunk items that the worker holds in the range, to the end of the body."

    /// Kills and discards all attempts of the chunks in a range. Repeated until answered.
    12 Kill "kill" from [LoadBalancer] min 73 {
        request: u64;
        job_uuid: JobId;
        first: u32;
        count: u32;
        epoch: u64;
        /// Log index at which these chunks ended; the worker raises its `confirmed_index` to it.
        index: u64;
    } body "None."

    /// Answers `kill` once no chunk of the range is queued or running on the worker.
    13 Killed "killed" from [Worker] min 41 {
        request: u64;
        boot: BootNonce;
    } body "None."

    /// Confirms that a batch of results is committed, so that the worker can discard it.
    14 ResultConfirmed "result_confirmed" from [Master] min 41 {
        batch: u64;
        /// The leader's commit index.
        index: u64;
    } body "None."

    /// Reports that a boot of a worker is lost, with the chunks that it held.
    15 Lost "lost" from [LoadBalancer] min 79 {
        request: u64;
        worker_uuid: NodeId;
        worker_boot: BootNonce;
        epoch: u64;
        /// Boot of the load balancer.
        boot: BootNonce;
        num_items: u32;
        /// A newer boot of the worker has been seen, so the old one has certainly ended.
        has_newer_boot: bool;
        /// The worker was stopped, so its chunks run again and no crash is counted.
        was_stopped: bool;
    } body "`num_items` chunk items."

    /// Heartbeat of a load balancer.
    16 LoadBalancerHeartbeat "load_balancer_heartbeat" from [LoadBalancer] min 57 {
        boot: BootNonce;
        epoch: u64;
        /// Index of the last log entry that the load balancer has processed.
        index: u64;
        workers_seen: u32;
        num_suspects: u32;
        num_unready: u32;
    } body "`num_suspects` uuids of workers on which the chunks of an account keep failing, unlike on others. Then, from the primary, `num_unready` uuids of the workers that are registered at `index` but do not answer its commands. Then the record `Suspicions`: the sold workers on which the jobs of one buyer keep failing."

    /// Answers heartbeats.
    17 LeaderHeartbeat "leader_heartbeat" from [Master] min 42 {
        term: u64;
        nodes_version: u64;
        /// The sender is the leader.
        is_leader: bool;
        /// The generation of the cluster: see `RestoreRecord`.
        generation: u64;
        /// The receiver is a worker that must finish its running chunks, and then start the
        /// installed program.
        must_restart: bool;
        /// The receiver is a worker that the log names as the holder of chunks. It must send a
        /// `lease_request`.
        is_holder: bool;
        /// The receiver is a worker that answers the commands of the primary load balancer.
        is_ready: bool;
        /// At least one storage node is alive.
        has_storage: bool;
    } body "From the leader to a load balancer: the record `RecentUse`. Otherwise none."

    /// Submits a job. Its uuid makes retries safe: a repeated submit is the same job.
    20 SubmitJob "submit_job" from [Client Gateway] min 69 {
        job_uuid: JobId;
        program_length: u64;
        num_input_files: u64;
        request: u64;
        chunk_count: u32;
    } body "The job body (see below): program, input uuids, spec."

    /// Answers `submit_job` once a majority of the masters has logged the job.
    21 JobAccepted "job_accepted" from [Master] min 57 {
        request: u64;
        /// Number of the job: masters number jobs 1, 2, 3 in log order.
        number: u64;
        /// Term of the log entry that accepted the job; 0 = this answers a repeated submit, and the
        /// entry is no longer in the log.
        term: u64;
        index: u64;
    } body "None."

    /// Cancels all chunks of a range that have not ended.
    22 CancelJob "cancel_job" from [Client Gateway] min 57 {
        request: u64;
        job_uuid: JobId;
        first: u32;
        count: u32 = u32::MAX;
    } body "None."

    /// Answers a request once it has been logged by a majority of the masters and applied.
    23 Committed "committed" from [Master] min 57 {
        request: u64;
        /// Term of the request's log entry. If the request needed no entry, the term of the newest
        /// one.
        term: u64;
        index: u64;
        /// Number of chunks, files or records that the request changed.
        changed: u64;
    } body "None."

    /// Registers a stored file with the masters. Its receipts prove that it is stored.
    24 RecordFile "record_file" from [Client Gateway Worker Storage] min 33 {
        request: u64;
    } body "One stored file with receipts. If the file is a tree, the rest of the body holds the uuids of the files that the tree lists. These uuids may be spread over several messages."

    /// Reads the masters' state.
    25 Query "query" from [Master LoadBalancer Worker Storage Gateway Client] min 41 {
        request: u64;
        /// Lowest log index that the answer must reflect.
        index: u64;
    } body "A record with one of the queries (see below)."

    /// Answers `query`.
    26 Answer "answer" from [Master] min 49 {
        request: u64;
        /// Log index that the answer reflects.
        index: u64;
        /// Term of the leader.
        term: u64;
    } body "The record that the query names as its answer."

    /// Requests the events of all log entries after `after`. The master answers as soon as there
    /// are events. If there are none for a while, it answers with an empty batch.
    27 Watch "watch" from [LoadBalancer Gateway Client Worker] min 58 {
        request: u64;
        after: u64;
        /// The job whose events are requested; zero = all events that a load balancer needs.
        job_uuid: JobId;
        /// Start with a snapshot, because the sender has no state yet.
        is_fresh: bool;
        /// If the job has a single chunk and has ended, send the record of that chunk too.
        wants_record: bool;
    } body "None."

    /// Answers `watch` with the events of the log entries `(after, index]`, or with a snapshot as
    /// of `index`.
    28 WatchBatch "watch_batch" from [Master] min 66 {
        request: u64;
        after: u64;
        index: u64;
        term: u64;
        /// This is a snapshot, which replaces all earlier state.
        is_snapshot: bool;
        num_events: u32;
        /// Position of this message in the answer. An answer larger than a frame is split into
        /// `parts` messages with the same `request`.
        part: u16;
        parts: u16 = 1;
    } body "`num_events` events (see below). Then, for `wants_record`, a `ChunkRecord` or nothing."

    /// Starts an upload, or resumes the one with the same upload number.
    30 PutBegin "put_begin" from [Master Worker Storage Gateway Client] min 85 {
        request: u64;
        /// Upload number, chosen by the sender.
        upload: u64;
        /// Length of the file in bytes; u64::MAX = not known yet.
        file_length: u64 = u64::MAX;
        /// Hash of the file; zero = not known yet.
        hash: Hash;
        class: u16;
        /// If the file already exists, read and verify it again before relying on it.
        is_checked: Bit16;
    } body "None. A second frame may have a whole file of at most 64 KiB, which is then committed at once."

    /// Answers `put_begin` and permits the sender to send blocks.
    31 PutGrant "put_grant" from [Storage] min 57 {
        request: u64;
        upload: u64;
        /// Bytes received without a gap from the start of the file.
        contiguous: u64;
        /// Number of blocks that may be in flight.
        credit: u32;
        /// The file already exists here; send `put_commit` at once.
        exists: Bit32;
        /// Blocks may be compressed.
        accepts_compressed: Bit32;
    } body "None."

    /// Sends one block of an upload. If the block is refused, the `request` field of the `error`
    /// holds the upload number.
    32 PutBlock "put_block" from [Master Worker Storage Gateway Client] min 41 {
        upload: u64;
        offset: u64;
        /// 0 = the block follows uncompressed. Otherwise it follows as one Zstandard frame, and
        /// this is its uncompressed length.
        plain_length: u32;
    } body "None; the block follows in the second frame, at most 1 MiB."

    /// Reports the progress of an upload, with new credit.
    33 PutAck "put_ack" from [Storage] min 45 {
        upload: u64;
        contiguous: u64;
        credit: u32;
    } body "None."

    /// Ends an upload: the storage node verifies the file, makes it durable and answers with
    /// receipts.
    34 PutCommit "put_commit" from [Master Worker Storage Gateway Client] min 81 {
        request: u64;
        upload: u64;
        file_length: u64;
        hash: Hash;
        /// The upload is a replica from another storage node, so the receiver does not replicate it
        /// further.
        is_replica: Bit32;
    } body "None."

    /// Answers `put_commit` once the file is durable.
    35 PutDone "put_done" from [Storage] min 81 {
        request: u64;
        upload: u64;
        file_length: u64;
        hash: Hash;
    } body "Receipts, to the end of the body."

    /// Asks which of the listed files the receiver stores.
    36 HaveRequest "have_request" from [Master Worker Storage Gateway Client] min 37 {
        request: u64;
        num_files: u32;
        /// Read and verify the files again before reporting them as stored.
        is_checked: Bit32;
    } body "`num_files` uuids of 16 bytes."

    /// Answers `have_request` with one bit per file, lowest bit first: 1 = stored.
    37 HaveResponse "have_response" from [Storage Worker] min 33 {
        request: u64;
    } body "ceil(num_files / 8) bytes, for the `num_files` of the request."

    /// Carries a Raft message from one master to another, over the sockets reserved for masters.
    /// The fields have the meaning that Raft gives them.
    40 RaftMessage "raft_message" from [Master] min 169 {
        to_uuid: NodeId;
        term: u64;
        log_term: u64;
        index: u64;
        commit: u64;
        commit_term: u64;
        reject_hint: u64;
        request_snapshot: u64;
        /// Log index of a snapshot that the receiver must first fetch from the sender; 0 = none.
        snapshot_index: u64;
        snapshot_term: u64;
        snapshot_length: u64;
        context_length: u32;
        num_entries: u32;
        num_members: u32;
        /// Message type, as numbered by the Raft library.
        step: u8;
        /// 1 = the sender rejects the request.
        reject: u8;
        reserved: u16;
        /// BLAKE3 of the snapshot.
        snapshot_hash: Hash;
        /// Boot of the sender; messages from its older boots are ignored.
        boot: BootNonce;
        /// Identifies the group of masters, derived from the uuids of its first members; zero = the
        /// sender is waiting to join a group.
        group: u64;
        /// The sender's clock, in microseconds since 1970.
        wall: u64;
    } body "`context_length` bytes; then `num_members` members as of the snapshot: u64 Raft number, u8 (1 = learner); \
            then `num_entries` entries: varint term, varint index, u8 kind, context and data as strings."

    /// Sends a hash of the sender's state, which other masters compare with theirs.
    41 StateHash "state_hash" from [Master] min 65 {
        /// Index of the last log entry that the state includes.
        index: u64;
        /// BLAKE3 chained over every log entry, its answer and its effects.
        hash: Hash;
    } body "None."

    /// Adds, promotes or removes a master; only one change at a time. Answered with `committed`.
    42 ChangeMaster "change_master" from [Master Gateway Client] min 49 {
        request: u64;
        /// The master to add, promote or remove.
        subject: NodeId;
    } body "The record `MasterStep`."

    /// Lists files that have too few replicas. The receiver replicates them to other storage nodes
    /// and registers the replicas with `record_file`.
    43 ReplicateFiles "replicate_files" from [Master] min 29 {
        num_files: u32;
    } body "`num_files` uuids of 16 bytes."

    /// Lists the files that the receiver should hold according to the log, so that it can compare
    /// them with its disk. One message covers the uuids above `after`, up to and including `last`.
    44 ReconcileFiles "reconcile_files" from [Master] min 61 {
        /// The uuid after which the covered range starts; zero = start with the first file.
        after: FileId;
        last: FileId;
        num_files: u32;
        /// Identifies the group of masters, derived from the uuids of its first members.
        group: u64;
        /// Users have deleted the listed files, so the receiver frees their space sooner than
        /// usual.
        are_removed: bool;
        /// The generation of the cluster: see `RestoreRecord`.
        generation: u64;
        /// Deletion is paused after a restore. The receiver only reports the files that it is
        /// missing.
        keeps_all: bool;
    } body "`num_files` uuids of 16 bytes, in order; then ceil(num_files / 8) bytes with one bit per file, lowest bit first: 1 = delete the file."

    /// Asks for permission to delete files from the sending storage node. Answered with
    /// `committed`. If any of the files is needed again, the answer is an error, and none of them
    /// may be deleted.
    45 DropFiles "drop_files" from [Storage] min 46 {
        request: u64;
        boot: BootNonce;
        /// The files are already missing or damaged.
        are_lost: bool;
        num_files: u32;
    } body "`num_files` uuids of 16 bytes."

    /// Pins a file, so that it is kept even if unused, or unpins it. Answered with `committed`;
    /// `changed` is 0 if an unpinned file is still needed.
    46 PinFile "pin_file" from [Client Gateway] min 49 {
        request: u64;
        file_uuid: FileId;
    } body "The record `PinStep`."

    /// Deletes the records of a job that has ended. Its output files are deleted unless something
    /// else needs them.
    47 ForgetJob "forget_job" from [Client Gateway] min 49 {
        request: u64;
        job_uuid: JobId;
    } body "None."

    /// Drains a node, ends its drain, or removes it. The node must not be a master. Answered with
    /// `committed`.
    48 ChangeNode "change_node" from [Worker Client Gateway] min 49 {
        request: u64;
        subject: NodeId;
    } body "The record `NodeStep`."

    /// Executes a signed command in the ledger. A repeated command is answered again, but takes
    /// effect only once.
    49 LedgerCommand "ledger_command" from [Client Gateway Worker] min 33 {
        request: u64;
    } body "The command, with its signature."

    /// Answers `ledger_command`, once the command is in the log or has been refused.
    50 LedgerReply "ledger_reply" from [Master] min 49 {
        request: u64;
        /// Term of the command's log entry. If the command needed no entry, the term of the newest
        /// one.
        term: u64;
        index: u64;
    } body "The ledger's reply."

    /// Reads the output that a running chunk has written so far. The leader forwards the request to
    /// the chunk's worker.
    51 ReadOutput "read_output" from [Master Gateway Client] min 70 {
        request: u64;
        job_uuid: JobId;
        /// Index of the chunk.
        chunk: u32;
        /// Current attempt of the chunk; set by the leader.
        attempt: u32;
        /// 1 = standard output, 2 = standard error, 0 = the end of the stream that was written
        /// last, regardless of `offset`.
        stream: u8;
        offset: u64;
        /// Number of bytes to return, at most 64 KiB.
        length: u32 = crate::limit::OUTPUT_READ_SIZE_MAX as u32;
    } body "None."

    /// Answers `read_output`.
    52 OutputRead "output_read" from [Master Worker] min 69 {
        request: u64;
        /// The running attempt; 0 = the chunk is not running, and any output that it wrote is on
        /// storage.
        attempt: u32;
        worker_uuid: NodeId;
        /// Identifies this run of the chunk.
        run: u64;
        /// Bytes that the chunk has written to the stream so far.
        length: u64;
    } body "The output from `offset` on; empty = there is no new output yet."

    /// Changes access to the cluster. Answered with `committed`.
    53 ChangeAccess "change_access" from [Master Client Gateway] min 33 {
        request: u64;
    } body "The record `AccessChange`."

    /// Grants or revokes other accounts' read access to the command, logs and files of a job.
    /// Answered with `committed`.
    54 ShareJob "share_job" from [Client Gateway] min 49 {
        request: u64;
        job_uuid: JobId;
    } body "The record `Sharing`."

    /// Changes how the chunks of a job are started. Answered with `committed`.
    55 ChangeJob "change_job" from [Client Gateway] min 49 {
        request: u64;
        job_uuid: JobId;
    } body "The record `JobStep`."

    /// Submits a graph: jobs that depend on each other. They are accepted together or not at all,
    /// and answered with one `job_accepted`. The graph gets a job number itself, and its jobs get
    /// the numbers that follow. A repeated submit is the same graph.
    56 SubmitGraph "submit_graph" from [Client Gateway] min 49 {
        request: u64;
        /// Chosen by the client, like the uuid of a job.
        job_uuid: JobId;
    } body "The graph (see below)."

    /// Stops the program of a running chunk, so that the chunk starts again. The leader forwards
    /// the request to the chunk's worker, which reports a failure with the cause `requeued`. A load
    /// balancer sends it to preempt a chunk for a pool, and gets no answer.
    57 RequeueChunk "requeue_chunk" from [Master LoadBalancer Gateway Client] min 57 {
        request: u64;
        job_uuid: JobId;
        /// Index of the chunk.
        chunk: u32;
        /// The attempt to stop, so that a repeated request cannot stop the next one as well.
        attempt: u32;
    } body "None."

    /// Answers `requeue_chunk`.
    58 ChunkRequeued "chunk_requeued" from [Master Worker] min 34 {
        request: u64;
        /// The attempt was running, and is being stopped.
        was_running: bool;
    } body "None."

    /// Adopts results of an earlier job with the same owner for the chunks of a job, unless those
    /// chunks have ended. Answered with `committed`.
    61 AdoptResults "adopt_results" from [Client Gateway] min 49 {
        request: u64;
        job_uuid: JobId;
        /// Number of the job that has computed the results: the earlier job, or one whose results
        /// it has kept. Zero records no origin.
        origin: u64;
    } body "A segment with up to 4,096 records of the earlier job, at their new indexes. The records of finished chunks are adopted."

    /// Asks why a job waits. The leader forwards the request to the primary load balancer.
    62 ExplainJob "explain_job" from [Master Gateway Client] min 49 {
        request: u64;
        job_uuid: JobId;
    } body "None."

    /// Answers `explain_job`.
    63 JobExplained "job_explained" from [Master LoadBalancer] min 33 {
        request: u64;
    } body "The record `Explanation`."

    /// Sends a signal to processes of a running chunk. The leader forwards the request to the
    /// chunk's worker.
    64 SignalChunk "signal_chunk" from [Master Gateway Client] min 67 {
        request: u64;
        job_uuid: JobId;
        /// Index of the chunk.
        chunk: u32;
        attempt: u32;
        /// Chosen by the client, so that a repeated request does not deliver the signal twice.
        nonce: u64;
        /// Number of the signal in Linux, from 1 to 31.
        signal: u8;
        /// 0 = the program, 1 = its children, 2 = the steps of `srun`, 3 = all its processes.
        target: u8;
    } body "None."

    /// Answers `signal_chunk`.
    65 ChunkSignaled "chunk_signaled" from [Master Worker] min 34 {
        request: u64;
        /// The attempt was running outside a container, and got the signal.
        was_running: bool;
    } body "None."

    /// Carries information between masters that Raft's messages cannot. A restored master sends it
    /// to the masters in its backup, which then stop. A master whose disk is full or stalled sends
    /// it to the others each second.
    66 MasterNotice "master_notice" from [Master] min 49 {
        boot: BootNonce;
        /// See `raft_message`.
        group: u64;
        /// The generation of the cluster: see `RestoreRecord`.
        generation: u64;
        /// The disk of the sender is almost full.
        is_full: bool;
        /// A write of the sender has been pending for seconds.
        is_stalled: bool;
    } body "None."

    /// Switches all masters to another build. Answered by `committed`; the masters then restart.
    67 SwitchBuild "switch_build" from [Client] min 33 {
        request: u64;
    } body "The name of the build, in ASCII."

    /// Asks for the right to start leased chunks, and renews the lease of those that the worker
    /// holds. The log releases the worker's chunks that are not listed. Answered by `lease_reply`.
    68 LeaseRequest "lease_request" from [Worker] min 45 {
        /// The worker's `CLOCK_BOOTTIME` at sending, in microseconds. It rises with each request of
        /// a boot.
        request: u64;
        boot: BootNonce;
        num_items: u32;
    } body "`num_items` chunk items. Those in the state queued are to be started; all others are to be kept. Then the record `MemberReports`."

    /// Lists the leased chunks that a worker holds. It must kill its other leased runs.
    69 LeaseReply "lease_reply" from [Master] min 53 {
        request: u64;
        /// Boot of the worker.
        boot: BootNonce;
        /// The chunks may run for this long after the request was sent.
        lease_ms: u64;
        num_items: u32;
    } body "`num_items` chunk items, then the record `GangStates`."

    /// A worker's capability report: the missing capabilities of its machine, and the addresses
    /// that it cannot reach. It is sent to each new leader, after each change, and every 10 s.
    /// There is no answer.
    70 WorkerCapabilityReport "worker_capability_report" from [Worker] min 33 {
        boot: BootNonce;
    } body "The record `CapabilityReport`."

    /// Adds a layer to the workspace of a job, and resolves file requests of its workers. Answered
    /// with `committed`.
    71 ExtendWorkspace "extend_workspace" from [Client] min 49 {
        request: u64;
        job_uuid: JobId;
    } body "The record `WorkspaceUpload`."

    /// Opens a stream to a running chunk, or moves it to another relay. The leader chooses the
    /// relay, and forwards the request to the chunk's worker. If the chunk is not running, the
    /// leader waits up to a second for its start.
    72 OpenStream "open_stream" from [Master Gateway Client] min 105 {
        request: u64;
        job_uuid: JobId;
        /// Index of the chunk.
        chunk: u32;
        /// The attempt that has the stream. For a new stream, the leader sets it.
        attempt: u32;
        stream: StreamId;
        /// The worker that has the stream; zero = the stream is new.
        worker_uuid: NodeId;
        /// The relay that has failed; zero = none.
        relay_uuid: NodeId;
    } body "The record `StreamPurpose`. From the leader: the record `StreamOrder`."

    /// Answers `open_stream`.
    73 StreamOpened "stream_opened" from [Master Worker] min 62 {
        request: u64;
        /// The attempt that has the stream; 0 = the stream is not open.
        attempt: u32;
        worker_uuid: NodeId;
        /// Identifies this run of the chunk.
        run: u64;
        /// The stream cannot be opened later either, because the chunk or the stream has ended.
        is_over: bool;
    } body "From the leader, if the stream is open: the record `RelayAddress`."

    /// Carries bytes of a stream and acknowledges the bytes of the other direction. Each end sends
    /// a packet at least every second. A storage node forwards it to the other end.
    74 StreamPacket "stream_packet" from [Worker Storage Gateway Client] min 77 {
        stream: StreamId;
        /// Offset of the body in the stream.
        offset: u64;
        /// Bytes received without a gap.
        received: u64;
        /// The receiver of this packet may send the bytes below this offset.
        limit: u64;
        /// Starts at 1, and rises whenever the sender goes back to its first unacknowledged byte.
        round: u32;
        /// The last `round` of the other end in which a packet was missed; 0 = none.
        missed_round: u32;
        /// No bytes follow the body.
        is_last: bool;
        /// The last byte of the other direction has arrived.
        has_last: bool;
        /// The sender has received nothing through this relay yet.
        wants_answer: bool;
        /// The sender no longer has the stream.
        is_reset: bool;
        /// The packet is from the worker's end.
        is_from_worker: bool;
        /// The sender accepts large bodies. A relay that does not forward them drops this field.
        accepts_large: bool;
    } body "At most 64 KiB of the stream, or 512 KiB if the receiver accepts large bodies."

    /// A gang of the worker has changed, so it should send a `lease_request` before its next
    /// heartbeat.
    75 GangChanged "gang_changed" from [Master] min 33 {
        /// Boot of the worker.
        boot: BootNonce;
    } body "None."

    /// Stores the files that a running chunk has written so far, as partial outputs. The leader
    /// forwards the request to the chunk's worker. The client repeats it until the save has ended.
    76 SaveChunk "save_chunk" from [Master Gateway Client] min 65 {
        request: u64;
        job_uuid: JobId;
        /// Index of the chunk.
        chunk: u32;
        attempt: u32;
        /// The ticket of the previous answer; 0 = this is the first request.
        ticket: u64;
    } body "None."

    /// Answers `save_chunk`.
    77 ChunkSaved "chunk_saved" from [Master Worker] min 43 {
        request: u64;
        /// Stands for the time of the first request; 0 = the attempt is not running, or its job
        /// keeps no files.
        ticket: u64;
        /// A save that began after the first request has ended.
        has_ended: bool;
        /// The masters have recorded that save.
        is_stored: bool;
    } body "None."
}
