//! The options of `sbatch` and `srun`, each of which is supported, ignored or refused.
//!
//! `doc/slurm.md` documents them; a test checks that it lists them all.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::super::failure::Failure;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Takes {
    Nothing,
    Value,
    /// A value after `=`, or none.
    Maybe,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Support {
    Met,
    /// Accepted without effect.
    Ignored,
    /// Refused with this reason, or with an option to use instead.
    Refused(&'static str),
}

pub struct SlurmOption {
    pub long: &'static str,
    short: Option<char>,
    takes: Takes,
    pub support: Support,
}

const fn option(long: &'static str, short: char, takes: Takes, support: Support) -> SlurmOption {
    SlurmOption { long, short: if short == ' ' { None } else { Some(short) }, takes, support }
}

use Support::{Ignored, Met, Refused};
use Takes::{Maybe, Nothing, Value};

const ONE_NODE: &str = "a job runs on one node";

#[rustfmt::skip]
pub const OPTIONS: &[SlurmOption] = &[
    option("account", 'A', Value, Met),
    option("array", 'a', Value, Met),
    option("begin", 'b', Value, Met),
    option("chdir", 'D', Value, Met),
    option("constraint", 'C', Value, Met),
    option("cpus-per-task", 'c', Value, Met),
    option("dependency", 'd', Value, Met),
    option("error", 'e', Value, Met),
    option("exclude", 'x', Value, Met),
    option("exclusive", ' ', Maybe, Met),
    option("export", ' ', Value, Met),
    option("gpus", 'G', Value, Met),
    option("gpus-per-node", ' ', Value, Met),
    option("gpus-per-task", ' ', Value, Met),
    option("gres", ' ', Value, Met),
    option("hold", 'H', Nothing, Met),
    option("input", 'i', Value, Met),
    option("job-name", 'J', Value, Met),
    option("label", 'l', Nothing, Met),
    option("licenses", 'L', Value, Met),
    option("mem", ' ', Value, Met),
    option("mem-per-cpu", ' ', Value, Met),
    option("nice", ' ', Maybe, Met),
    option("no-requeue", ' ', Nothing, Met),
    option("nodelist", 'w', Value, Met),
    option("nodes", 'N', Value, Met),
    option("ntasks", 'n', Value, Met),
    option("ntasks-per-node", ' ', Value, Met),
    option("output", 'o', Value, Met),
    option("parsable", ' ', Nothing, Met),
    option("quiet", 'Q', Nothing, Met),
    option("requeue", ' ', Nothing, Met),
    option("signal", ' ', Value, Met),
    option("test-only", ' ', Nothing, Met),
    option("time", 't', Value, Met),
    option("wait", 'W', Maybe, Met),
    option("wrap", ' ', Value, Met),

    option("acctg-freq", ' ', Value, Ignored),
    option("clusters", 'M', Value, Ignored),
    option("comment", ' ', Value, Ignored),
    option("contiguous", ' ', Nothing, Ignored),
    option("cpu-bind", ' ', Value, Ignored),
    option("cpu-freq", ' ', Value, Ignored),
    option("delay-boot", ' ', Value, Ignored),
    option("distribution", 'm', Value, Ignored),
    option("exact", ' ', Nothing, Ignored),
    option("get-user-env", ' ', Maybe, Ignored),
    option("hint", ' ', Value, Ignored),
    option("ignore-pbs", ' ', Nothing, Ignored),
    option("immediate", 'I', Maybe, Ignored),
    option("jobid", ' ', Value, Ignored),
    option("kill-on-bad-exit", 'K', Maybe, Ignored),
    option("kill-on-invalid-dep", ' ', Value, Ignored),
    option("mail-type", ' ', Value, Ignored),
    option("mail-user", ' ', Value, Ignored),
    option("mem-bind", ' ', Value, Ignored),
    option("mincpus", ' ', Value, Ignored),
    option("mpi", ' ', Value, Ignored),
    option("no-kill", 'k', Maybe, Ignored),
    option("ntasks-per-core", ' ', Value, Ignored),
    option("ntasks-per-socket", ' ', Value, Ignored),
    option("open-mode", ' ', Value, Ignored),
    option("overcommit", 'O', Nothing, Ignored),
    option("overlap", ' ', Nothing, Ignored),
    option("oversubscribe", 's', Maybe, Ignored),
    option("partition", 'p', Value, Ignored),
    option("profile", ' ', Value, Ignored),
    option("propagate", ' ', Maybe, Ignored),
    option("qos", 'q', Value, Ignored),
    option("switches", ' ', Value, Ignored),
    option("threads-per-core", ' ', Value, Ignored),
    option("time-min", ' ', Value, Ignored),
    option("tmp", ' ', Value, Ignored),
    option("unbuffered", 'u', Nothing, Ignored),
    option("verbose", 'v', Nothing, Ignored),
    option("wckey", ' ', Value, Ignored),

    option("container", ' ', Value, Refused("use zg submit --image")),
    option("cpus-per-gpu", ' ', Value, Refused("use --cpus-per-task")),
    option("deadline", ' ', Value, Refused("use --time")),
    option("gid", ' ', Value, Refused("submit as that user")),
    option("gpus-per-socket", ' ', Value, Refused("use --gpus")),
    option("mem-per-gpu", ' ', Value, Refused("use --mem")),
    option("nodefile", 'F', Value, Refused("use --nodelist")),
    option("priority", ' ', Value, Refused("use --nice")),
    option("pty", ' ', Nothing, Refused("use zg job shell")),
    option("reservation", ' ', Value, Refused("see zg ledger reservation")),
    option("uid", ' ', Value, Refused("submit as that user")),
];

/// Parses the words after the program's name. The words after the options are returned as `command`.
pub fn parse(program: &'static str, words: Vec<OsString>) -> Result<ArgMatches, Failure> {
    let args = OPTIONS.iter().map(|option| {
        let arg = Arg::new(option.long).long(option.long).overrides_with(option.long);
        let arg = if let Some(short) = option.short { arg.short(short) } else { arg };
        match option.takes {
            Takes::Nothing => arg.action(ArgAction::SetTrue),
            Takes::Value => arg.allow_hyphen_values(true),
            Takes::Maybe => arg.num_args(0..=1).require_equals(true).default_missing_value(""),
        }
    });
    let rest = Arg::new("command").num_args(0..).trailing_var_arg(true);
    let rest = rest.value_parser(clap::value_parser!(OsString));
    let command = Command::new(program).no_binary_name(true).infer_long_args(true).disable_help_flag(true);
    let matches = command.args(args).arg(rest).try_get_matches_from(words).map_err(|error| {
        let message = error.to_string();
        let message = message.split("\n\n").next().unwrap_or_default();
        Failure::usage(format!("{program}: {}", message.trim_start_matches("error: "))).hint("See doc/slurm.md")
    })?;
    for option in OPTIONS {
        if let Support::Refused(why) = option.support
            && matches.value_source(option.long) == Some(ValueSource::CommandLine)
            && text(&matches, option.long).is_none_or(|value| value != "none" && !value.ends_with(":0"))
        {
            return Err(Failure::usage(format!("{program}: --{}: {why}", option.long)).hint("See doc/slurm.md"));
        }
    }
    Ok(matches)
}

/// The value of an option.
pub fn text<'a>(matches: &'a ArgMatches, option: &str) -> Option<&'a str> {
    matches.try_get_one::<String>(option).ok().flatten().map(String::as_str)
}

/// The value of an option as a number of at least 1.
pub fn count(matches: &ArgMatches, option: &str) -> Result<Option<u32>, Failure> {
    let Some(value) = text(matches, option) else { return Ok(None) };
    // `--nodes` may be a range, such as 1-1.
    let number = value.split('-').next().and_then(|number| number.parse().ok()).filter(|number| *number > 0);
    let wrong = || Failure::usage(format!("--{option}: '{value}' is not a positive integer"));
    number.ok_or_else(wrong).map(Some)
}

/// Fails if the job needs several nodes.
pub fn check_nodes(matches: &ArgMatches) -> Result<(), Failure> {
    match count(matches, "nodes")? {
        None | Some(1) => Ok(()),
        Some(nodes) => Err(Failure::usage(format!("--nodes {nodes}: {ONE_NODE}")).hint("Use an array: --array 1-4")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    #[test]
    fn later_options_override_earlier_ones_and_names_can_be_short() {
        let matches = parse("sbatch", words("-t10 --time=20 --mem 4G --job-n=x -n 2 run.sh --time=9")).unwrap();
        assert_eq!((text(&matches, "time"), text(&matches, "job-name")), (Some("20"), Some("x")));
        assert_eq!(count(&matches, "ntasks").unwrap(), Some(2));
        let rest: Vec<&OsString> = matches.get_many("command").unwrap().collect();
        assert_eq!(rest, ["run.sh", "--time=9"]);
    }

    #[test]
    fn unsupported_options_are_refused_by_name() {
        let refused = |line| parse("sbatch", words(line)).unwrap_err().message;
        assert_eq!(refused("--deadline=now run.sh"), "sbatch: --deadline: use --time");
        assert!(refused("--nonsense run.sh").contains("--nonsense"));
        assert!(parse("sbatch", words("--gres=gpu:1 --partition=gpu run.sh")).is_ok());
        assert!(check_nodes(&parse("srun", words("-N 2 hostname")).unwrap()).is_err());
    }

    #[test]
    fn every_option_is_documented() {
        let document = include_str!("../../../doc/slurm.md");
        for option in OPTIONS {
            assert!(document.contains(&format!("`--{}`", option.long)), "--{}", option.long);
        }
    }
}
