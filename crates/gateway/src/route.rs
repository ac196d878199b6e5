//! All calls of the API, one entry each. The server's paths, and the descriptions and types in the
//! OpenAPI document, come from this list.

use axum::http::Method;
use client::json::{
    AccountShareJson, CallerJson, CanceledJobJson, ChunkJson, ClusterStatusJson, DeletedFileJson,
    DrainedNodeJson, ExplanationJson, FileRecordJson, JobInputJson, JobJson, NodeJson,
    PartialUploadJson, ResultTableJson, StoredFileJson, SubmittedJobJson,
};
use client::request::{GraphRequest, JobRequest};
use wire::Scope;

use crate::call::{BodyKind, Route, Success, get, post, stream};
use crate::field::FieldType::{self, Flag, List, Pattern, Text, Word};
use crate::field::{AFTER, ApiField, COUNT, LAST, LIMIT, NUMBER, derived, optional, required};
use crate::{cluster, files, jobs, ledger, mesos, metrics, tasks};

const USAGE: &[ApiField] = &[
    optional(
        "by",
        FieldType::Word(&["user", "project", "node", "day"]),
        "What to group the rows by. Default: user",
    ),
    optional("days", COUNT, "Number of days up to today. Default: 30"),
    optional(
        "of",
        FieldType::Pattern("^[a-z0-9][a-z0-9._-]{0,31}$"),
        "Only the jobs of this account or project",
    ),
];
const NODE_ID: ApiField = required(
    "id",
    Text,
    "UUID of the node, or the name of a machine for its worker; the worker of another account is OWNER%2FNAME",
);
const JOB_ID: ApiField = required(
    "id",
    Text,
    "Number of the job, its name, its UUID, the beginning of its UUID, or last",
);
const JOB_KEY: ApiField = optional(
    "Idempotency-Key",
    Text,
    "Any text; requests with the same key submit the job only once",
);
const CHUNK_NUMBER: ApiField = required("n", NUMBER, "Number of the chunk in the array");
const CHUNK_STATE: FieldType = Word(&[
    "waiting", "running", "finished", "failed", "canceled", "aborted", "stopping",
]);
const STATE: ApiField = optional("state", CHUNK_STATE, "Only the chunks in this state");
const ADDRESS: ApiField = required(
    "address",
    Pattern("^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}(@[0-9]{1,18}[+][0-9]{1,18})?$"),
    "UUID of a stored file, or UUID@OFFSET+LENGTH for a piece of it",
);
const CONTENT_RANGE: ApiField = optional(
    "Content-Range",
    Text,
    "bytes FIRST-LAST/LENGTH sends a part, which must not leave a gap. bytes */LENGTH asks how much has been received",
);
/// Has `seq`, `height`, `epoch` and `kind`, and further fields that depend on the kind.
const EVENT: FieldType = FieldType::AnyObject;
const INCOMPLETE: Success = Success::Json(202, derived::<PartialUploadJson>());

static CLUSTER: &[Route] = &[
    get(
        "get_status",
        "/api/v1/status",
        "Get the state of the cluster",
        cluster::status,
    )
    .returns(derived::<ClusterStatusJson>()),
    get(
        "get_caller",
        "/api/v1/caller",
        "Get the account and the scope of the request's token",
        cluster::caller,
    )
    .returns(derived::<CallerJson>()),
    get(
        "get_metrics",
        "/metrics",
        "Get metrics in the OpenMetrics text format",
        metrics::show,
    )
    .sends(&[metrics::PLAIN]),
    get("list_nodes", "/api/v1/nodes", "List nodes", cluster::nodes)
        .returns(derived::<Vec<NodeJson>>()),
    get(
        "get_node",
        "/api/v1/nodes/{id}",
        "Get a node",
        cluster::node,
    )
    .parameters(&[NODE_ID])
    .returns(derived::<NodeJson>()),
    get(
        "list_node_chunks",
        "/api/v1/nodes/{id}/chunks",
        "List the chunks that run on a node, newest jobs first",
        cluster::chunks,
    )
    .parameters(&[NODE_ID, LIMIT])
    .returns(derived::<Vec<ChunkJson>>()),
    get(
        "list_shares",
        "/api/v1/shares",
        "List the share of each account with running or waiting jobs",
        cluster::shares,
    )
    .returns(derived::<Vec<AccountShareJson>>()),
    get(
        "list_usage",
        "/api/v1/usage",
        "Get the total resources that jobs have allocated and used",
        cluster::usage,
    )
    .parameters(USAGE)
    .returns(derived::<Vec<client::json::UsageRowJson>>()),
    get(
        "list_budgets",
        "/api/v1/budgets",
        "List budgets and their usage",
        cluster::budgets,
    )
    .returns(derived::<Vec<client::json::BudgetJson>>()),
    post(
        "drain_node",
        "/api/v1/nodes/{id}/drain",
        "Drain a node: it accepts no new work",
        cluster::drain,
    )
    .scope(Scope::Admin)
    .parameters(&[NODE_ID])
    .returns(derived::<DrainedNodeJson>()),
    post(
        "undrain_node",
        "/api/v1/nodes/{id}/undrain",
        "Undrain a node: it accepts work again",
        cluster::undrain,
    )
    .scope(Scope::Admin)
    .parameters(&[NODE_ID])
    .returns(derived::<DrainedNodeJson>()),
    get(
        "list_events",
        "/api/v1/events",
        "List past events of the ledger; with Accept: text/event-stream, stream all events of the cluster from now on",
        ledger::view,
    )
    .parameters(&[AFTER, LIMIT])
    .returns(List(&EVENT))
    .or(&[Success::Content(200, &["text/event-stream"])])
    .streams_events(),
];

static JOBS: &[Route] = &[
    get("list_jobs", "/api/v1/jobs", "List jobs by number", jobs::list)
        .parameters(&[
            optional("all", Flag, "Include jobs that have ended"),
            optional("last", Flag, "List all jobs, the newest first"),
            optional("mine", Flag, "Only the jobs of the caller's account"),
            AFTER,
            LIMIT,
        ])
        .returns(derived::<Vec<JobJson>>()),
    post("submit_job", "/api/v1/jobs", "Submit a job", jobs::submit)
        .parameters(&[JOB_KEY])
        .body(BodyKind::Json(derived::<JobRequest>()))
        .creates(derived::<SubmittedJobJson>()),
    post("submit_graph", "/api/v1/graphs", "Submit several jobs that depend on each other", jobs::submit_graph)
        .parameters(&[JOB_KEY])
        .body(BodyKind::Json(derived::<GraphRequest>()))
        .creates(derived::<SubmittedJobJson>()),
    get("get_job", "/api/v1/jobs/{id}", "Get a job", jobs::info)
        .parameters(&[JOB_ID, optional("brief", Flag, "Leave out spec, which is faster")])
        .returns(derived::<JobJson>()),
    get("explain_job", "/api/v1/jobs/{id}/explain", "Explain why a job waits and why its chunks failed", jobs::explain)
        .parameters(&[JOB_ID])
        .returns(derived::<ExplanationJson>())
        .reads_storage(),
    post("hold_job", "/api/v1/jobs/{id}/hold", "Hold a job; running chunks continue", jobs::hold)
        .parameters(&[JOB_ID])
        .returns(derived::<JobJson>()),
    post("release_job", "/api/v1/jobs/{id}/release", "Release a held job", jobs::release)
        .parameters(&[JOB_ID])
        .returns(derived::<JobJson>()),
    post("resubmit_job", "/api/v1/jobs/{id}/resubmit", "Submit a job again as a new job", jobs::resubmit)
        .parameters(&[JOB_ID, STATE, JOB_KEY])
        .creates(derived::<SubmittedJobJson>()),
    post(
        "submit_changed_job",
        "/api/v1/jobs/{id}/changed",
        "Submit the request of a job with changes, for the same owner. The body is a JSON merge patch: it has only the fields that differ, and null removes one",
        jobs::submit_changed,
    )
    .parameters(&[JOB_ID, JOB_KEY])
    .body(BodyKind::Json(derived::<JobRequest>()))
    .creates(derived::<SubmittedJobJson>()),
    post("cancel_job", "/api/v1/jobs/{id}/cancel", "Cancel the chunks of a job that have not ended", jobs::cancel)
        .parameters(&[JOB_ID, optional("chunks", Text, "Only these chunks, such as 3 or 1,5-9")])
        .returns(derived::<CanceledJobJson>()),
    get(
        "list_job_inputs",
        "/api/v1/jobs/{id}/inputs",
        "List the input files of a job; only the first 100 once the job has ended",
        jobs::inputs,
    )
    .parameters(&[JOB_ID, AFTER, LIMIT])
    .returns(derived::<Vec<JobInputJson>>()),
    get("list_chunks", "/api/v1/jobs/{id}/chunks", "List the chunks of a job with their results", jobs::chunks)
        .parameters(&[JOB_ID, STATE, AFTER, LIMIT])
        .returns(derived::<Vec<ChunkJson>>())
        .reads_storage(),
    get(
        "get_job_table",
        "/api/v1/jobs/{id}/table",
        "Get the table of a job's results, as zg table prints it. It has no parameters if the job is only shared with the caller",
        jobs::table,
    )
    .parameters(&[
        JOB_ID,
        optional("sort", Text, "Column by which all rows are sorted. Missing values and NaN come last"),
        optional("descending", Flag, "Sort the largest number first"),
        optional("offset", NUMBER, "Number of rows to skip"),
        optional("count", NUMBER, "Number of rows. Default: all. Without sort, the columns cover only the returned rows"),
        optional("details", Flag, "Also return the chunk of each row"),
        optional("study", Flag, "Also return the rows of the jobs that this job has resumed and left out"),
        optional("latest", Text, "The running chunks whose latest line is fetched, such as 1-3,7, or none. Default: all"),
    ])
    .returns(derived::<ResultTableJson>())
    .reads_storage(),
    get("get_chunk", "/api/v1/jobs/{id}/chunks/{n}", "Get a chunk with its result", jobs::chunk)
        .parameters(&[JOB_ID, CHUNK_NUMBER])
        .returns(derived::<ChunkJson>())
        .reads_storage(),
    get(
        "get_chunk_states",
        "/api/v1/jobs/{id}/states",
        "Get the states of all chunks, one byte each: 0 waiting, 1 running, 2 finished, 3 failed, 4 canceled, 5 aborted, 6 stopping",
        jobs::states,
    )
    .parameters(&[JOB_ID])
    .sends(&["application/octet-stream"]),
    stream(
        "get_chunk_log",
        "/api/v1/jobs/{id}/chunks/{n}/logs",
        "Get the output of a chunk. If the chunk reruns with different output, or overwrites it, the response ends \
         incomplete: start again from the beginning",
        jobs::logs,
    )
    .parameters(&[
        JOB_ID,
        CHUNK_NUMBER,
        optional("stream", Word(&["stdout", "stderr"]), "Standard output (the default) or standard error"),
        optional("offset", NUMBER, "Number of bytes to skip"),
        optional("tail", NUMBER, "Only this many bytes at the end"),
        optional("follow", Flag, "Continue until the chunk has ended"),
        optional("attempt", NUMBER, "Number of the attempt. Default: the last one"),
    ])
    .sends(&["text/plain; charset=utf-8"]),
    stream(
        "download_results",
        "/api/v1/jobs/{id}/results",
        "Download all output files of a job as a tar archive, with a directory for each chunk of an array",
        jobs::results,
    )
    .parameters(&[JOB_ID, optional("chunk", NUMBER, "Only the files of this chunk, without its directory")])
    .sends(&["application/octet-stream"]),
];

static FILES: &[Route] = &[
    get("list_files", "/api/v1/files", "List files", files::list)
        .parameters(&[LAST, AFTER, LIMIT])
        .returns(derived::<Vec<FileRecordJson>>()),
    post(
        "upload_file",
        "/api/v1/files",
        "Store a file; with an Idempotency-Key, it can be sent in parts",
        files::put_new,
    )
    .parameters(&[
        optional("name", Text, "Display name. A file with a name is kept for at least a week"),
        optional(
            "Idempotency-Key",
            Text,
            "Any text. Reusing the key within a day resumes the upload, or returns the file if it is already stored",
        ),
        CONTENT_RANGE,
    ])
    .body(BodyKind::File)
    .creates(derived::<StoredFileJson>())
    .or(&[INCOMPLETE]),
    stream("download_file", "/api/v1/files/{address}", "Download a file or a piece of one", files::get)
        .parameters(&[
            ADDRESS,
            optional("name", Text, "Name of the download. Its extension sets the content type of a picture"),
            optional("Range", Text, "Byte range to download, such as bytes=0-99"),
        ])
        .sends(files::CONTENT_TYPES)
        .or(&[Success::Content(206, files::CONTENT_TYPES)]),
    get("get_file", "/api/v1/files/{address}/info", "Get the record of a file", files::info)
        .parameters(&[ADDRESS])
        .returns(derived::<FileRecordJson>()),
    post("put_file", "/api/v1/files/{address}", "Store the file with this UUID, whole or in parts", files::put)
        .method(&Method::PUT)
        .parameters(&[ADDRESS, CONTENT_RANGE])
        .body(BodyKind::File)
        .creates(derived::<StoredFileJson>())
        .or(&[Success::Json(200, derived::<StoredFileJson>()), INCOMPLETE]),
    post("delete_file", "/api/v1/files/{address}", "Delete a file once no job uses it", files::delete)
        .method(&Method::DELETE)
        .parameters(&[ADDRESS])
        .returns(derived::<DeletedFileJson>()),
];

/// A group of related calls. Generated clients have a module or a class for each group.
pub struct RouteGroup {
    pub tag: &'static str,
    pub about: &'static str,
    pub routes: &'static [Route],
}

pub fn groups() -> [RouteGroup; 6] {
    let group = |tag, about, routes| RouteGroup { tag, about, routes };
    [
        group(
            "jobs",
            "Submit jobs, follow them, and read their results",
            JOBS,
        ),
        group("files", "Store and read files", FILES),
        group("cluster", "The state of the cluster and its nodes", CLUSTER),
        group(
            "tasks",
            "Register container images as tasks, and run them",
            tasks::ROUTES,
        ),
        group(
            "ledger",
            "Accounts, payments, the market and reservations. Changes are signed commands",
            ledger::routes(),
        ),
        group(
            "mesos",
            "The cluster in the format of the Mesos API",
            mesos::ROUTES,
        ),
    ]
}

pub fn all() -> impl Iterator<Item = &'static Route> {
    groups().into_iter().flat_map(|group| group.routes)
}
