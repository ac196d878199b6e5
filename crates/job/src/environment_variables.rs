//! The environment variables of Ziggurat. doc/reference/environment-variables.md is generated from
//! this list, and a test compares it with the code.

/// Headings, each with the names and descriptions of its environment variables.
#[rustfmt::skip]
pub const GROUPS: &[(&str, &[(&str, &str)])] = &[
    ("Set for every chunk", &[
        ("ZG_JOB_NUMBER", "The number of the job."),
        ("ZG_JOB_ID", "The uuid of the job."),
        ("ZG_CHUNK", "The number of the chunk in the job's array. With a table, it is instead an id that follows from the \
            chunk's row, such as `827145301958420617_row`."),
        ("ZG_CHUNK_COUNT", "The number of chunks that the job has. Unset if the job has a table."),
        ("ZG_ATTEMPT", "The number of this attempt, from 1. It rises after a failure, and after the loss of a worker. It may repeat after a restore, or a power cut of the whole cluster."),
        ("ZG_CPUS", "The CPUs of the chunk; may be a fraction."),
        ("ZG_MEM", "The chunk's memory limit in bytes; 0 = no limit."),
        ("ZG_SCRATCH_DIR", "Its working directory, with the inputs."),
        ("ZG_INPUT_DIR", "Its inputs, read-only."),
        ("ZG_OUTPUT_DIR", "A directory whose files are always kept."),
        ("ZG_ERROR_FILE", "A file whose contents are appended to the standard error of the chunk."),
        ("ZG_SUBMIT_DIR", "The directory from which the job was submitted."),
        ("ZG_NODE_ID", "The uuid of the worker."),
        ("TMPDIR", "An empty directory that is private to the chunk. The job can override it."),
        ("OMP_NUM_THREADS", "Its whole CPUs, at least 1; so are `PYTHON_CPU_COUNT`, `LOKY_MAX_CPU_COUNT`, `MC_CORES` and \
                             `R_PARALLELLY_AVAILABLECORES_FALLBACK`. The job can override them. Jobs of Slurm's commands get them only from `srun`."),
        ("PYTHONUNBUFFERED", "1. The job can override it."),
    ]),
    ("Set for some chunks", &[
        ("ZG_PARAM_name", "The value of the column `name`, if the job has a [table](sweeps.md). For shells, the same variable \
            is also set with `_` for each character that is not an ASCII letter or digit, and in lower case, unless two columns would share it."),
        ("ZG_ENTRY", "The chunk's line, with `--each-line`."),
        ("ZG_GPUS", "The chunk's number of GPUs, on a worker that has GPUs."),
        ("CUDA_VISIBLE_DEVICES", "The chunk's GPUs, on a worker that has GPUs: [indexes from 0, or UUIDs](gpus.md#in-jobs)."),
        ("PORT", "The port of a reserved container."),
    ]),
    ("Set for the members of a chunk with --nodes", &[
        ("ZG_NODES", "The number of [members](multi-node.md)."),
        ("ZG_NODE_RANK", "The number of this member, from 0."),
        ("ZG_NODE_ADDRESS", "The IP address at which the others reach this member."),
        ("ZG_HEAD_ADDRESS", "The IP address of member 0."),
        ("ZG_HEAD_PORT", "A free TCP port there."),
        ("ZG_HOSTS", "The hosts of all members by rank, separated by spaces."),
        ("ZG_HOSTFILE", "A file with these hosts, one on each line."),
        ("ZG_ROSTER", "The ports and the secret of `zg on`. Only the processes that serve it and the files have this variable."),
    ]),
    ("Set for Ziggurat's own processes in a job with live files", &[
        ("ZG_LAYOUT", "The paths that are not live, for the process that serves the mount."),
        ("ZG_ATTACH_DESCRIPTOR", "The socket on which an executor's process asks for the mount. Calls do not have this variable."),
    ]),
    ("Read by zg and the Python package", &[
        ("ZG_CLUSTER", "The name or directory of the cluster to use."),
        ("ZG_ACCOUNT", "The ledger account that signs."),
        ("ZG_AS_TOKEN", "An access token. `zg` acts as the token's account instead of its own."),
        ("ZG_URL", "For Python: the address of a shared gateway, instead of the cluster that `zg` uses. It needs `ZG_TOKEN`."),
        ("ZG_TOKEN", "For Python: the access token that identifies the account."),
        ("ZG_SECRET_ENV", "`send` or `hide`: the answer for the [variables that look secret](workspaces.md#environment-variables) and have no rule."),
        ("BROWSER", "The program with which `zg ui` opens the dashboard."),
        ("NO_COLOR", "Turns colors off."),
    ]),
    ("Read by transfers", &[
        ("ZG_STORES", "The settings of the job's [stores](urls.md#stores). The worker sets it."),
        ("ZG_TRANSFER_TIMEOUT", "Seconds for which a [transfer](urls.md) waits for a store that does not answer; 300 by default."),
    ]),
    ("Read by nodes", &[
        ("ZG_JOIN", "The text of an invitation, instead of its file."),
        ("ZG_MASTERS", "Overrides the masters in the settings: `ENDPOINT KEY,ENDPOINT KEY`."),
        ("ZG_LINK_PROGRAM", "If set, a master keeps a hard link to its program instead of a copy. Never overwrite that file in place."),
        ("ZG_KEPT_FOR", "Set by `zg` when it runs a retained build: the name of the installed build."),
        ("ZG_INSTALLED", "Set by `zg` when a node restarts itself: the path of the installed program."),
        ("ZG_SERVER_KEYS", "Set by a server for its master: the public keys of its other processes."),
        ("ZG_KILL_MODE", "Tells a worker how it will be stopped, so that it need not hold back results. The units that `zg` writes set it to `mixed`, and `zg up` without a unit to `detached`."),
        ("ZG_RESTART_FAILED", "Set by `zg` when a worker continues to run its old program: the reason."),
        ("ZG_LOG", "The log level, such as `debug` or `info,node=trace`."),
        ("CUDA_VISIBLE_DEVICES", "The GPUs that a worker offers."),
        ("TMPDIR", "Where an ephemeral worker and `zg dev` keep their files."),
    ]),
];

/// Environment variables from which OpenMP, the numerical libraries, Python, joblib and R read the
/// size of their pools.
pub const POOL_VARIABLES: [&str; 5] = [
    "OMP_NUM_THREADS",
    "PYTHON_CPU_COUNT",
    "LOKY_MAX_CPU_COUNT",
    "MC_CORES",
    "R_PARALLELLY_AVAILABLECORES_FALLBACK",
];

/// The environment variables that name proxies. Programs read them in upper or in lower case.
const PROXY_VARIABLES: [&str; 6] = [
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "FTP_PROXY",
    "SOCKS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
];

/// The environment variables that select among the devices of one machine.
const DEVICE_VARIABLES: [&str; 7] = [
    "CUDA_VISIBLE_DEVICES",
    "NVIDIA_VISIBLE_DEVICES",
    "ROCR_VISIBLE_DEVICES",
    "HIP_VISIBLE_DEVICES",
    "GPU_DEVICE_ORDINAL",
    "ZE_AFFINITY_MASK",
    "HABANA_VISIBLE_DEVICES",
];

/// Returns true for a proxy or a choice of devices. A job gets these from its worker, and not from
/// the user's shell.
pub fn is_of_worker(name: &str) -> bool {
    let is_proxy = |proxy: &&str| proxy.eq_ignore_ascii_case(name);
    PROXY_VARIABLES.iter().any(is_proxy) || DEVICE_VARIABLES.contains(&name)
}

/// Returns true for the environment variables above that begin with `ZG_`. They do not count as
/// part of a job's work, even if the job sets them.
pub fn is_ours(name: &[u8]) -> bool {
    let mut listed = GROUPS.iter().flat_map(|(_, variables)| *variables);
    name.starts_with(b"ZG_") && listed.any(|(listed, _)| listed.as_bytes() == name)
}
