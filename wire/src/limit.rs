//! Limits that two or more roles must agree on. Limits of a single role are defined in that role.

pub const KIB: usize = 1024;
pub const MIB: usize = 1024 * KIB;

/// The largest ZeroMQ frame that a socket accepts (`ZMQ_MAXMSGSIZE`): a command, or a block with
/// its header.
pub const FRAME_SIZE_MAX: usize = 2 * MIB;
/// The largest piece of file content in one frame: the unit of file transfer.
pub const BLOCK_SIZE: usize = MIB;
/// Maximum number of bytes of a running chunk's output in one answer.
pub const OUTPUT_READ_SIZE_MAX: usize = 64 * KIB;
/// Maximum number of frames in one multipart message: the header, and up to 64 MiB of content in
/// answer to a 41-byte `file_request`.
pub const FRAMES_MAX: usize = 1 + 64;
/// The largest file that is sent whole in answer to a 41-byte `file_request`.
pub const WHOLE_FILE_SIZE_MAX: u64 = 64 * MIB as u64;
/// Maximum size of a file that is attached to its `put_begin`, in bytes.
pub const ATTACHED_SIZE_MAX: u64 = 64 * KIB as u64;

/// Default number of replicas of each file.
pub const REPLICAS_DEFAULT: u32 = 2;
/// Maximum number of replicas of each file.
pub const REPLICAS_MAX: u32 = 8;

/// Maximum number of chunks in a job. Both the count and every index fit in a u32.
pub const CHUNKS_MAX: u64 = u32::MAX as u64;
/// Maximum number of chunks in a job with `{zg.chunk_id}`. Each takes a job number, and those should
/// stay small.
pub const CHUNK_IDS_MAX: u64 = 100_000;
/// The largest program that is sent in a request. A larger one is sent as a stored file.
pub const PROGRAM_SIZE_MAX: usize = MIB;
/// Maximum number of inputs of a job. More files can be given as a directory.
pub const INPUTS_MAX: usize = 10_000;
/// Maximum number of a job's mounts.
pub const MOUNTS_MAX: usize = 256;
/// Maximum number of writable directories of a job.
pub const WRITABLE_MAX: usize = 2 * MOUNTS_MAX;
/// Maximum total size of a job's arguments and environment, in bytes. Linux allows 2 MiB.
pub const ARGUMENTS_SIZE_MAX: usize = MIB;
/// Maximum size of a `submit_job`, in bytes. It must fit into a frame together with the header of a
/// `watch_batch`.
pub const SUBMIT_SIZE_MAX: usize = FRAME_SIZE_MAX - 64 * KIB;
/// Maximum number of labels and pools that a worker has, or that a job requests.
pub const LABELS_MAX: usize = 64;
/// Maximum number of workers that a job can name.
pub const NAMED_NODES_MAX: usize = 10_000;
/// Maximum number of GPUs of a worker.
pub const GPUS_MAX: u32 = 256;
/// Maximum number of programs that run on one worker.
pub const SLOTS_MAX: u32 = 4096;
/// Maximum number of jobs in a graph.
pub const GRAPH_JOBS_MAX: usize = 10_000;
/// Maximum total size of a graph's jobs before compression, in bytes.
pub const GRAPH_SIZE_MAX: u64 = 64 * MIB as u64;
/// Maximum length of the name of a job, a node or an input, in bytes.
pub const NAME_SIZE_MAX: usize = 255;
/// Maximum size of all tags of a job together, in bytes, with two separators for each.
pub const TAGS_SIZE_MAX: usize = 2048;
/// Maximum length of an input's path under the input directory, in bytes.
pub const PATH_SIZE_MAX: usize = 4096;
/// Maximum number of bytes of events in one `watch_batch`. A batch is larger only if a single log
/// entry exceeds the limit.
pub const WATCH_BATCH_SIZE_MAX: usize = 256 * KIB;
/// Maximum number of runs of chunks in one batch of results.
pub const RESULT_RUNS_MAX: usize = 1024;
/// Maximum number of results in one batch; neighbouring chunks with the same result count once.
/// This bounds the cost of finding the results for a range of chunks, which is a linear search.
pub const RESULTS_MAX: usize = 4096;
/// Maximum size of one batch of results, in bytes.
pub const RESULT_BATCH_SIZE_MAX: usize = 256 * KIB;
/// Maximum number of chunks that one `lease_request` can ask to start.
pub const LEASES_PER_REQUEST_MAX: usize = SLOTS_MAX as usize;
/// Maximum number of leased or stopping chunks that a worker can hold.
pub const HELD_CHUNKS_MAX: usize = 65_536;
/// Maximum number of chunks in one segment.
pub const SEGMENT_CHUNKS_MAX: u32 = 65_536;

/// Maximum number of pools in a cluster.
pub const POOLS_MAX: usize = 1_000;

/// Minimum time for which a storage node keeps a file that was deleted early, after it has reported
/// the file to a peer as stored.
pub const SHORT_GRACE_PERIOD: std::time::Duration = std::time::Duration::from_secs(20);
