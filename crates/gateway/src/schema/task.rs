//! Tasks, their results and the details of results. Times are in seconds since 1970.

use client::ledger::task::STATUSES;
use ledger::TaskStatus;

use crate::field::FieldType::{self, Flag, Integer, Map, Nullable, Text, Word};
use crate::field::{PAIRS, TEXTS, objects};

pub const RUN_STATUS: FieldType = Word(&STATUSES);

objects! {
    pub TASK "Task" {
        "id": Integer, "The same as task_id";
        "task_id": Integer, "Number of the task";
        "repository": Text, "The image";
        "name": Text, "Display name";
        "status": Word(&TaskStatus::WORDS), "State of the import";
        "available": Flag, "True if the task can be run";
        "owner"?: Text, "The account that registered it. This field and those below are not in lists";
        "digest"?: Nullable(&Text), "BLAKE3 hash of the stored image, in hex";
        "size"?: Integer, "Bytes of the stored image";
        "error"?: Nullable(&Text), "Why the import, or the last refresh, has failed";
        "created_at"?: Integer, "Time of the registration, in seconds since 1970";
        "updated_at"?: Integer, "Time of the last change, in seconds since 1970";
        "results"?: Integer, "Number of its runs";
    }
    pub TASK_REFERENCE "TaskReference" {
        "task_id": Integer, "Number of the task";
    }
    pub RESULT_REFERENCE "ResultReference" {
        "result_id": Integer, "Number of the result";
    }
    pub RESULT "TaskResult" {
        "id": Integer, "The same as result_id";
        "result_id": Integer, "Number of the result";
        "task_id": Integer, "Number of the task";
        "command": TEXTS, "The command. If empty, the image's default is used";
        "parameters": PAIRS, "Environment variables";
        "times": Integer, "Number of executions";
        "status": RUN_STATUS, "State of all executions together";
        "submitted_at": Nullable(&Integer), "Time of the request, in seconds since 1970";
        "start": Nullable(&Integer), "Start of the first execution, in seconds since 1970";
        "end": Nullable(&Integer), "End of the last execution, in seconds since 1970";
        "duration": Nullable(&Integer), "Seconds from start to end";
        "counts": Map(&Integer), "Number of executions with each status";
        "job": Nullable(&Integer), "Number of the job, which has the logs and files. Null if it was deleted or is private";
    }
    pub DETAIL "TaskDetail" {
        "id": Integer, "The same as detail_id";
        "result_id": Integer, "Number of the result";
        "detail_id": Integer, "Number of the execution, unique across all results";
        "task_id": Integer, "Number of the task";
        "chunk": Integer, "Number of the execution in its result, from 0";
        "attempt": Integer, "Number of the last attempt, from 1";
        "status": RUN_STATUS, "State";
        "submitted_at": Nullable(&Integer), "Time of the request, in seconds since 1970";
        "start": Nullable(&Integer), "Start, in seconds since 1970";
        "end": Nullable(&Integer), "End, in seconds since 1970";
        "duration": Nullable(&Integer), "Seconds from start to end";
        "exit_code": Nullable(&Integer), "Exit code; 128 + N after signal N";
        "worker": Nullable(&Text), "UUID of the worker";
        "container_id": Nullable(&Text), "Name of the container: JOB.CHUNK.ATTEMPT";
        "cpu_us": Nullable(&Integer), "CPU time in microseconds";
        "output_digest": Nullable(&Text), "Hash of the outputs. Null until it has succeeded, and while storage is not responding";
        "error": Nullable(&Text), "Why it failed";
        "kill_requested": Flag, "True if the execution was killed";
    }
    pub STOPPED "StoppedResult" {
        "result_id": Integer, "Number of the result";
        "detail_id"?: Integer, "Number of the execution, if the request named one";
        "affected": Integer, "Number of executions that were stopped";
        "status": RUN_STATUS, "The state now";
        "kill_requested"?: Flag, "The execution was killed";
    }
}
