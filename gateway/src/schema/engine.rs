//! Jobs, chunks, files and nodes, as `client::shape` builds them.

use client::JobRequest;

use crate::field::FieldType::{self, Flag, Float, Integer, List, Nullable, Text, Time, Word};
use crate::field::{TEXTS, derived, objects};

const JOB_STATE: FieldType = Word(&["waiting", "running", "finished", "failed", "canceled", "aborted"]);
pub const CHUNK_STATE: FieldType = JOB_STATE;

objects! {
    pub PROBLEM "Problem" {
        "error": PROBLEM_DETAIL, "Why the request failed";
        "task_id"?: Integer, "The existing task with this repository or name";
        "id"?: Text, "The UUID derived from the uploaded content";
    }
    PROBLEM_DETAIL "ProblemDetail" {
        "code": Text, "Error code, such as field_invalid. It does not change between versions";
        "message": Text, "Human-readable description of the error";
        "hint"?: Text, "Suggested next step";
    }
    pub JOB "Job" {
        "id": Text, "UUID";
        "number": Integer, "Jobs are numbered in the order of their submission";
        "name": Text, "Display name; may be empty";
        "state": JOB_STATE, "Once ended, the first of canceled, aborted, failed and finished that any chunk is in";
        "exit": Nullable(&Integer), "0 if all chunks have finished, otherwise 1. Null until the job has ended";
        "chunks": CHUNK_COUNTS, "Number of chunks in each state";
        "submitted_at": Nullable(&Time), "Time of the submission";
        "started_at": Nullable(&Time), "Start of the first chunk";
        "finished_at": Nullable(&Time), "End of the last chunk";
        "command": Text, "The beginning of the command";
        "array": Text, "The numbers of the chunks, such as 1-1000";
        "files_lost": Integer, "Number of the job's files that have no copy left";
        "owner": Nullable(&Text), "The account that submitted it. Null for an operator";
        "reason": Nullable(&Text), "Why the job waits or was aborted, such as held or dependency";
        "waits_for": List(&Integer), "Numbers of the jobs that it still waits for";
        "priority": Integer, "Higher priorities run first";
        "running_max": Nullable(&Integer), "Number of chunks that may run at the same time";
        "begin_at": Nullable(&Time), "Earliest start time";
        "cpus": Float, "CPUs per chunk";
        "memory_bytes": Integer, "Memory per chunk; 0 = no limit";
        "time_limit_s": Nullable(&Float), "Maximum run time of a chunk, in seconds";
        "after": TEXTS, "Jobs that have to end first, such as ok:36";
        "graph": Nullable(&Integer), "Number of the graph that the job is part of";
        "jobs": Nullable(&Integer), "For a graph, the number of its jobs";
        "protocol": Nullable(&Text), "Owner of the research protocol that pays";
        "spec"?: Nullable(&derived::<JobRequest>()), "The request that submits the same job. Only get_job returns it";
    }
    CHUNK_COUNTS "ChunkCounts" {
        "total": Integer, "All chunks";
        "waiting": Integer, "Chunks that have not started, or wait for a retry";
        "running": Integer, "Running chunks";
        "finished": Integer, "Chunks that have succeeded";
        "failed": Integer, "Chunks that have failed";
        "canceled": Integer, "Chunks that were canceled";
        "aborted": Integer, "Chunks that were dropped because of other failures";
        "killed": Integer, "Canceled chunks that were running at the time";
    }
    pub SUBMITTED "SubmittedJob" {
        "id": Text, "UUID";
        "number": Integer, "Number of the job";
    }
    pub CANCELED "CanceledJob" {
        "id": Text, "UUID";
        "number": Integer, "Number of the job";
        "canceled": Integer, "Number of chunks that this request has canceled";
    }
    pub EXPLANATION "Explanation" {
        "number": Integer, "Number of the job";
        "state": JOB_STATE, "State of the job";
        "reason": Nullable(&Text), "Why it waits, such as held, dependency or resources";
        "detail": Nullable(&Text), "The reason as a sentence";
        "failures": List(&FAILURE_GROUP), "The failed chunks, by cause";
    }
    FAILURE_GROUP "FailureGroup" {
        "cause": Text, "The cause, such as exit code 1";
        "count": Integer, "Number of chunks with this cause";
        "chunk": Integer, "Number of an example chunk";
        "stderr_line": Nullable(&Text), "The last line of that chunk's standard error";
    }
    pub JOB_INPUT "JobInput" {
        "path": Text, "Path below $ZG_INPUT_DIR";
        "file": Text, "Address of the stored file";
        "length": Integer, "Bytes";
        "is_tree": Flag, "True if the input is a directory tree";
    }
    pub CHUNK "Chunk" {
        "chunk": Integer, "Number in the array";
        "state": CHUNK_STATE, "State";
        "cause": Nullable(&Text), "Why it failed: exit, signal, oom, timeout, worker_lost, input_missing or policy. \
            An earlier attempt may also be requeued or interrupted";
        "attempt": Integer, "Number of the last attempt, from 1";
        "exit_code": Nullable(&Integer), "Exit code of the program";
        "signal": Nullable(&Integer), "Signal that ended the program";
        "node": Nullable(&Text), "UUID of the worker";
        "executor": Nullable(&Text), "process, crun or docker";
        "sandbox": Nullable(&Text), "For a process: full, user or none";
        "cpu_us": Nullable(&Integer), "CPU time in microseconds";
        "max_rss_bytes": Nullable(&Integer), "Peak memory";
        "started_at": Nullable(&Time), "Start of the last attempt";
        "finished_at": Nullable(&Time), "End of the last attempt";
        "stdout": Nullable(&Text), "Address of the standard output. Null if it is empty";
        "stderr": Nullable(&Text), "Address of the standard error. Null if it is empty";
        "outputs": Nullable(&List(&OUTPUT)), "Output files of the chunk. Null while storage is not responding";
        "job"?: Integer, "Number of the job. Only list_node_chunks returns it";
    }
    OUTPUT "OutputFile" {
        "name": Text, "Relative path";
        "kind": Word(&["file", "directory", "symlink"]), "Kind of entry";
        "file": Nullable(&Text), "Address of the content. Null if there is none, or if the file is sparse";
        "length": Integer, "Bytes";
        "mode": Text, "Permissions in octal, such as 0644";
        "modified_at": Nullable(&Time), "Time of the last change";
        "target": Nullable(&Text), "Target of a symbolic link";
        "blake3": Nullable(&Text), "Hash of the content, in hex";
    }
    pub STORED_FILE "StoredFile" {
        "id": Text, "UUID, derived from the content";
        "length": Integer, "Bytes";
        "blake3": Text, "Hash of the content, in hex";
    }
    pub FILE "FileRecord" {
        "id": Text, "UUID, derived from the content";
        "length": Integer, "Bytes";
        "blake3": Text, "Hash of the content, in hex";
        "name": Nullable(&Text), "Display name";
        "class": Text, "input, result, temp, tree, segment or other";
        "copies": Integer, "Number of storage nodes that have it";
        "stored_at": Nullable(&Time), "Time of the upload";
        "needed_by": Integer, "Number of jobs, directories and tasks that use it";
        "pinned_until": Nullable(&Time), "The file is kept until this time, even if unused";
    }
    pub PARTIAL_UPLOAD "PartialUpload" {
        "received": Integer, "Bytes received so far";
        "length": Nullable(&Integer), "Bytes of the whole file";
    }
    pub DELETED "DeletedFile" {
        "id": Text, "UUID";
        "deleted": Flag, "False if the file is still in use. It is deleted later";
    }
    pub NODE "Node" {
        "id": Text, "UUID";
        "role": Word(&["master", "loadbalancer", "worker", "storage", "gateway"]), "Role";
        "name": Text, "Name";
        "state": Word(&["up", "draining", "lost"]), "State";
        "endpoint": Nullable(&Text), "Address for other nodes";
        "pid": Nullable(&Integer), "Process ID on its machine";
        "is_leader": Flag, "True for the leading master";
        "is_primary": Flag, "True for the primary load balancer";
        "is_learner": Flag, "True for a master that does not vote yet";
        "cpus": Float, "CPUs that a worker offers";
        "memory_bytes": Integer, "Memory that a worker offers";
        "silent_s": Float, "Seconds since its last heartbeat";
        "entries_behind": Integer, "Log entries that it has not received yet";
        "chunks_running": Integer, "Chunks running on the node";
        "account": Nullable(&Text), "The only account that it works for";
        "sandbox": Nullable(&Text), "For a worker: full, user or none";
    }
    pub DRAINED "DrainedNode" {
        "id": Text, "UUID";
        "changed": Flag, "False if the node was in that state already";
    }
    pub STATUS "ClusterStatus" {
        "leader": Nullable(&Text), "UUID of the leading master";
        "term": Integer, "Raft term; grows with each election";
        "commit_index": Integer, "Index of the last committed log entry";
        "epoch": Integer, "Grows with each new primary load balancer";
        "primary": Nullable(&Text), "UUID of the primary load balancer";
        "primary_index": Integer, "Index of the last log entry that the primary has followed";
        "jobs": JOB_TOTALS, "Numbers of jobs";
        "chunks": CHUNK_TOTALS, "Numbers of chunks";
        "files": Integer, "Number of stored files";
        "files_short_of_copies": Integer, "Files with fewer copies than required";
        "files_lost": Integer, "Files without any copy";
        "clocks_wrong": List(&WRONG_CLOCK), "Masters whose clocks differ from that of the leader";
        "nodes_full": TEXTS, "Names of nodes whose disks are almost full";
        "nodes_lost": TEXTS, "Names of lost nodes";
        "nodes_draining": TEXTS, "Names of drained nodes";
        "entries_behind_max": Integer, "Largest lag of a node, in log entries";
        "log_first_index": Integer, "Index of the oldest entry in the log";
        "snapshot_index": Integer, "Index of the last snapshot";
    }
    JOB_TOTALS "JobTotals" {
        "live": Integer, "Jobs that have not ended";
        "total": Integer, "All jobs";
    }
    CHUNK_TOTALS "ChunkTotals" {
        "running": Integer, "Running chunks";
        "waiting": Integer, "Waiting chunks";
        "ended": Integer, "Chunks that have ended";
    }
    WRONG_CLOCK "WrongClock" {
        "node": Nullable(&Text), "UUID of the master";
        "ahead_s": Integer, "Seconds by which its clock is ahead; negative if it is behind";
    }
}
