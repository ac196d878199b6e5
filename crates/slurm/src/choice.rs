//! The options with which `squeue`, `sacct` and `scancel` choose jobs.

use std::ffi::OsString;

use clap::Parser;
use client::Connection;
use client::report::Failure;
use wire::record::JobRecord;

use crate::id::{SlurmId, parse_list};
use crate::place::hosts;
use crate::row::{Row, RowFilter, read, tag};
use crate::{CLUSTER, user_name};

/// The job filters shared by `squeue`, `sacct` and `scancel`.
#[derive(clap::Args)]
pub struct Choice {
    /// Jobs, such as 12,13_4
    #[arg(short, long = "jobs", alias = "job", value_name = "LIST", action = clap::ArgAction::Append)]
    jobs: Vec<String>,
    #[arg(
        short,
        long = "user",
        alias = "users",
        alias = "uid",
        value_name = "LIST"
    )]
    pub user: Option<String>,
    #[arg(long)]
    pub me: bool,
    #[arg(short = 'n', long = "name", alias = "jobname", value_name = "LIST")]
    name: Option<String>,
    #[arg(short = 't', long = "states", alias = "state", value_name = "LIST")]
    pub states: Option<String>,
    #[arg(short = 'p', long = "partition", value_name = "LIST")]
    partition: Option<String>,
    #[arg(short = 'M', long = "clusters", value_name = "LIST")]
    pub clusters: Option<String>,
    #[arg(short = 'A', long = "account", alias = "accounts", value_name = "LIST")]
    account: Option<String>,
    #[arg(short, long, value_name = "LIST")]
    qos: Option<String>,
    #[arg(short = 'w', long, value_name = "LIST")]
    nodelist: Option<String>,
}

/// Refuses a `--clusters` list that does not name this cluster.
pub fn check_cluster(list: Option<&str>) -> Result<(), Failure> {
    match list.filter(|list| !list.split(',').any(|name| name == "all" || name == CLUSTER)) {
        Some(list) => Err(Failure::usage(format!(
            "--clusters {list} is not supported: this cluster is {CLUSTER}"
        ))),
        None => Ok(()),
    }
}

impl Choice {
    pub fn ids(&self, further: &[String]) -> Result<Vec<SlurmId>, Failure> {
        let lists = self.jobs.iter().chain(further).map(|list| parse_list(list));
        let lists = lists
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| Failure::usage(error.to_string()))?;
        Ok(lists.concat())
    }

    /// Fails if the selection may be wider than what was meant.
    pub fn check_exact(&self, ids: &[String]) -> Result<(), Failure> {
        // An empty value usually comes from an unset shell variable, and must not widen the
        // selection.
        let mut values = ids
            .iter()
            .chain(&self.jobs)
            .chain(self.filters())
            .chain(&self.states);
        if values.any(|value| value.trim_matches([' ', ',']).is_empty()) {
            return Err(Failure::usage(
                "an empty job id or filter is not supported, so nothing was canceled",
            ));
        }

        if let Some(step) = ids.iter().chain(&self.jobs).find(|id| id.contains('.')) {
            let message =
                format!("{step}: canceling a step is not supported, so nothing was canceled");
            return Err(Failure::usage(message).hint("To cancel the whole job, give only its id"));
        }
        if self.me && self.user.is_some() {
            return Err(Failure::usage(
                "--me with --user is not supported, so nothing was canceled",
            ));
        }
        Ok(())
    }

    fn filters(&self) -> impl Iterator<Item = &String> {
        [
            &self.user,
            &self.name,
            &self.partition,
            &self.account,
            &self.qos,
            &self.nodelist,
        ]
        .into_iter()
        .flatten()
    }

    /// True if the options filter jobs by more than ids and states.
    pub fn is_narrow(&self) -> bool {
        self.me || self.filters().next().is_some()
    }

    /// Reads the rows of these jobs that are on the chosen nodes.
    pub fn rows(
        &self,
        connection: &mut Connection,
        jobs: Vec<JobRecord>,
        filter: &RowFilter,
    ) -> Result<Vec<Row>, Failure> {
        let nodes = self.nodelist.as_deref().map(hosts).transpose()?;
        let mut rows = read(connection, jobs, filter)?;
        rows.retain(|row| {
            nodes
                .as_ref()
                .is_none_or(|nodes| row.nodes.iter().any(|it| nodes.contains(it)))
        });
        Ok(rows)
    }

    /// Returns the jobs that match the filters and `ids`. `ended` includes jobs that have ended.
    /// The individual IDs of array elements are resolved.
    pub fn jobs(
        &self,
        connection: &mut Connection,
        ids: &mut [SlurmId],
        ended: bool,
    ) -> Result<Vec<JobRecord>, Failure> {
        check_cluster(self.clusters.as_deref())?;

        let own = user_name();
        let users: Vec<&str> = self
            .user
            .iter()
            .flat_map(|users| users.split(','))
            .collect();
        let is_own = self.me || !users.is_empty() && users.iter().all(|user| *user == own);
        let mut jobs = connection.jobs_of(ended || !ids.is_empty(), !is_own)?;
        for id in ids.iter_mut() {
            id.resolve_among(&jobs);
        }

        let names: Vec<&str> = self
            .name
            .iter()
            .flat_map(|names| names.split(','))
            .collect();
        jobs.retain(|job| {
            let owner = client::json::owner(job);
            let is_of_user =
                is_own || users.is_empty() || users.contains(&owner.as_deref().unwrap_or(&own));
            let has_name = names.is_empty() || names.iter().any(|name| name.as_bytes() == job.name);
            let has_tag = |(key, wanted): (&str, &Option<String>)| {
                let is_listed = |list: &String| {
                    tag(job, key)
                        .split(',')
                        .any(|own| list.split(',').any(|it| it == own))
                };
                wanted.as_ref().is_none_or(is_listed)
            };
            let has_tags = [
                ("partition", &self.partition),
                ("account", &self.account),
                ("qos", &self.qos),
            ]
            .into_iter()
            .all(has_tag);
            is_of_user
                && has_name
                && has_tags
                && (ids.is_empty() || ids.iter().any(|id| id.job == job.number))
        });
        Ok(jobs)
    }
}

/// Parses the arguments of a Slurm command.
pub fn parsed<T: Parser>(words: Vec<OsString>) -> Result<T, Failure> {
    T::try_parse_from(words).map_err(|error| {
        let message = error.to_string();
        let message = message.split("\n\n").next().unwrap_or_default();
        Failure::usage(message.trim_start_matches("error: "))
            .hint("See the manual's chapter on Slurm")
    })
}
