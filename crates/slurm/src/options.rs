//! The options of `sbatch` and `srun`, each of which is supported, a hint, or refused.
//!
//! `doc/reference/slurm.md` documents them; a test checks that it lists them all.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use client::report::Failure;
use terminal::output::eprint;

use crate::CLUSTER;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Takes {
    Nothing,
    Value,
    /// The option accepts an optional value after `=`.
    Maybe,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Support {
    Met,
    /// The option affects no result, and is accepted with a note.
    Hint,
    /// The option is refused. The text gives the reason, or an option to use instead.
    Refused(&'static str),
}

pub struct SlurmOption {
    pub long: &'static str,
    short: Option<char>,
    takes: Takes,
    pub support: Support,
}

const fn option(long: &'static str, short: char, takes: Takes, support: Support) -> SlurmOption {
    SlurmOption {
        long,
        short: if short == ' ' { None } else { Some(short) },
        takes,
        support,
    }
}

use Support::{Hint, Met, Refused};
use Takes::{Maybe, Nothing, Value};

/// Other names that scripts use, each with its option.
const ALIASES: [(&str, &str); 2] = [("job", "job-name"), ("tasks-per-node", "ntasks-per-node")];

#[rustfmt::skip]
pub const OPTIONS: &[SlurmOption] = &[
    option("account", 'A', Value, Met),
    option("array", 'a', Value, Met),
    option("begin", 'b', Value, Met),
    option("chdir", 'D', Value, Met),
    option("clusters", 'M', Value, Met),
    option("comment", ' ', Value, Met),
    option("constraint", 'C', Value, Met),
    option("cpus-per-gpu", ' ', Value, Met),
    option("cpus-per-task", 'c', Value, Met),
    option("dependency", 'd', Value, Met),
    option("distribution", 'm', Value, Met),
    option("error", 'e', Value, Met),
    option("exact", ' ', Nothing, Met),
    option("exclude", 'x', Value, Met),
    option("exclusive", ' ', Maybe, Met),
    option("export", ' ', Value, Met),
    option("get-user-env", ' ', Maybe, Met),
    option("gpus", 'G', Value, Met),
    option("gpus-per-node", ' ', Value, Met),
    option("gpus-per-task", ' ', Value, Met),
    option("gres", ' ', Value, Met),
    option("hold", 'H', Nothing, Met),
    option("ignore-pbs", ' ', Nothing, Met),
    option("input", 'i', Value, Met),
    option("job-name", 'J', Value, Met),
    option("kill-on-bad-exit", 'K', Maybe, Met),
    option("kill-on-invalid-dep", ' ', Value, Met),
    option("label", 'l', Nothing, Met),
    option("licenses", 'L', Value, Met),
    option("mem", ' ', Value, Met),
    option("mem-per-cpu", ' ', Value, Met),
    option("mem-per-gpu", ' ', Value, Met),
    option("mincpus", ' ', Value, Met),
    option("mpi", ' ', Value, Met),
    option("nice", ' ', Maybe, Met),
    option("no-requeue", ' ', Nothing, Met),
    option("nodelist", 'w', Value, Met),
    option("nodes", 'N', Value, Met),
    option("ntasks", 'n', Value, Met),
    option("ntasks-per-node", ' ', Value, Met),
    option("open-mode", ' ', Value, Met),
    option("output", 'o', Value, Met),
    option("overcommit", 'O', Nothing, Met),
    option("overlap", ' ', Nothing, Met),
    option("parsable", ' ', Nothing, Met),
    option("partition", 'p', Value, Met),
    option("qos", 'q', Value, Met),
    option("quiet", 'Q', Nothing, Met),
    option("relative", 'r', Value, Met),
    option("requeue", ' ', Nothing, Met),
    option("signal", ' ', Value, Met),
    option("test-only", ' ', Nothing, Met),
    option("time", 't', Value, Met),
    option("wait-all-nodes", ' ', Value, Met),
    option("wait", 'W', Maybe, Met),
    option("wrap", ' ', Value, Met),

    option("acctg-freq", ' ', Value, Hint),
    option("contiguous", ' ', Nothing, Hint),
    option("cores-per-socket", ' ', Value, Hint),
    option("cpu-bind", ' ', Value, Hint),
    option("cpu-freq", ' ', Value, Hint),
    option("delay-boot", ' ', Value, Hint),
    option("gpu-bind", ' ', Value, Hint),
    option("gres-flags", ' ', Value, Hint),
    option("hint", ' ', Value, Hint),
    option("mail-type", ' ', Value, Hint),
    option("mail-user", ' ', Value, Hint),
    option("mem-bind", ' ', Value, Hint),
    option("no-kill", 'k', Maybe, Hint),
    option("ntasks-per-core", ' ', Value, Hint),
    option("ntasks-per-socket", ' ', Value, Hint),
    option("oversubscribe", 's', Maybe, Hint),
    option("prefer", ' ', Value, Hint),
    option("profile", ' ', Value, Hint),
    option("sockets-per-node", ' ', Value, Hint),
    option("spread-job", ' ', Nothing, Hint),
    option("switches", ' ', Value, Hint),
    option("threads-per-core", ' ', Value, Hint),
    option("time-min", ' ', Value, Hint),
    option("tmp", ' ', Value, Hint),
    option("unbuffered", 'u', Nothing, Hint),
    option("use-min-nodes", ' ', Nothing, Hint),
    option("verbose", 'v', Nothing, Hint),
    option("wckey", ' ', Value, Hint),

    option("container", ' ', Value, Refused("use zg submit --image")),
    option("deadline", ' ', Value, Refused("use --time")),
    option("gid", ' ', Value, Refused("submit as that user")),
    option("gpus-per-socket", ' ', Value, Refused("use --gpus")),
    option("immediate", 'I', Maybe, Refused("jobs always wait until they can run")),
    option("jobid", ' ', Value, Refused("to run a command in a job, use zg job shell")),
    option("multi-prog", ' ', Nothing, Refused("choose the program by $SLURM_PROCID")),
    option("nodefile", 'F', Value, Refused("use --nodelist")),
    option("priority", ' ', Value, Refused("use --nice")),
    option("propagate", ' ', Maybe, Refused("set the limits with ulimit in the script")),
    option("pty", ' ', Nothing, Met),
    option("reservation", ' ', Value, Refused("see zg ledger reservation")),
    option("uid", ' ', Value, Refused("submit as that user")),
];

/// Parses the arguments after the program's name. The arguments after the options are returned as
/// `command`.
pub fn parse(program: &'static str, words: Vec<OsString>) -> Result<ArgMatches, Failure> {
    let args = OPTIONS.iter().map(|option| {
        let arg = Arg::new(option.long)
            .long(option.long)
            .overrides_with(option.long);
        let arg = arg.aliases(
            ALIASES
                .iter()
                .filter(|(_, long)| *long == option.long)
                .map(|(alias, _)| *alias),
        );
        let arg = if let Some(short) = option.short {
            arg.short(short)
        } else {
            arg
        };
        match option.takes {
            Takes::Nothing => arg.action(ArgAction::SetTrue),
            Takes::Value => arg.allow_hyphen_values(true),
            Takes::Maybe => arg
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value(""),
        }
    });

    let rest = Arg::new("command").num_args(0..).trailing_var_arg(true);
    let rest = rest.value_parser(clap::value_parser!(OsString));
    let command = Command::new(program)
        .no_binary_name(true)
        .infer_long_args(true)
        .disable_help_flag(true);
    let matches = command
        .args(args)
        .arg(rest)
        .try_get_matches_from(words)
        .map_err(|error| {
            let message = error.to_string();
            let message = message.split("\n\n").next().unwrap_or_default();
            Failure::usage(format!(
                "{program}: {}",
                message.trim_start_matches("error: ")
            ))
            .hint("See the manual's chapter on Slurm")
        })?;

    for option in OPTIONS {
        if let Support::Refused(why) = option.support
            && is_given(&matches, option.long)
            && text(&matches, option.long)
                .is_none_or(|value| !value.eq_ignore_ascii_case("none") && !value.ends_with(":0"))
        {
            return Err(
                Failure::usage(format!("{program}: --{}: {why}", option.long))
                    .hint("See the manual's chapter on Slurm"),
            );
        }
    }
    check_values(&matches)?;
    Ok(matches)
}

/// Refuses unsupported values of supported options.
fn check_values(matches: &ArgMatches) -> Result<(), Failure> {
    let allowed: [(&str, &[&str]); 4] = [
        ("clusters", &["all", CLUSTER]),
        ("kill-on-bad-exit", &["0", "1", ""]),
        ("kill-on-invalid-dep", &["yes"]),
        ("open-mode", &["append", "truncate", "a", "t"]),
    ];
    for (option, words) in allowed {
        if let Some(value) = text(matches, option).filter(|value| !words.contains(value)) {
            return Err(Failure::usage(format!(
                "--{option}: '{value}' is not supported; use {}",
                words[..words.len().min(2)].join(" or ")
            )));
        }
    }
    Ok(())
}

pub fn is_given(matches: &ArgMatches, option: &str) -> bool {
    matches.value_source(option) == Some(ValueSource::CommandLine)
}

/// Prints one line that lists the given options that have no effect.
pub fn note_hints(program: &str, matches: &ArgMatches) {
    let hints = OPTIONS
        .iter()
        .filter(|option| option.support == Hint && is_given(matches, option.long));
    let names: Vec<String> = hints.map(|option| format!("--{}", option.long)).collect();
    if !names.is_empty() && !matches.get_flag("quiet") {
        eprint(&format!(
            "{program}: note: these options have no effect here: {}\n",
            names.join(" ")
        ));
    }
}

pub fn help(usage: &str) -> String {
    let mut help = format!("Usage: {usage}\n\nOptions, as in Slurm:\n");
    let mut hints = String::new();
    let mut refused = String::new();
    for SlurmOption {
        long,
        short,
        takes,
        support,
    } in OPTIONS
    {
        let short = short.map_or("   ".into(), |short| format!("-{short},"));
        let value = match takes {
            Nothing => "",
            Value => "=VALUE",
            Maybe => "[=VALUE]",
        };
        match support {
            Met => help += &format!("  {short} --{long}{value}\n"),
            Hint => hints += &format!("  {short} --{long}{value}\n"),
            Refused(why) => refused += &format!("  {short} --{long}: {why}\n"),
        }
    }
    format!("{help}\nAccepted without effect:\n{hints}\nRefused:\n{refused}")
}

/// The value of an option.
pub fn text<'a>(matches: &'a ArgMatches, option: &str) -> Option<&'a str> {
    matches
        .try_get_one::<String>(option)
        .ok()
        .flatten()
        .map(String::as_str)
}

/// The value of an option as a number of at least 1.
pub fn count(matches: &ArgMatches, option: &str) -> Result<Option<u32>, Failure> {
    let Some(value) = text(matches, option) else {
        return Ok(None);
    };
    // `--nodes` may be a range, such as 1-1.
    let number = value
        .split('-')
        .next()
        .and_then(|number| number.parse().ok())
        .filter(|number| *number > 0);
    let wrong = || Failure::usage(format!("--{option}: '{value}' is not a positive integer"));
    number.ok_or_else(wrong).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    #[test]
    fn later_options_override_earlier_ones_and_names_can_be_short() {
        let matches = parse(
            "sbatch",
            words("-t10 --time=20 --mem 4G --job-n=x -n 2 run.sh --time=9"),
        )
        .unwrap();
        assert_eq!(
            (text(&matches, "time"), text(&matches, "job-name")),
            (Some("20"), Some("x"))
        );
        assert_eq!(count(&matches, "ntasks").unwrap(), Some(2));
        let rest: Vec<&OsString> = matches.get_many("command").unwrap().collect();
        assert_eq!(rest, ["run.sh", "--time=9"]);
    }

    #[test]
    fn unsupported_options_are_refused_by_name() {
        let refused = |line| parse("sbatch", words(line)).unwrap_err().message;
        assert_eq!(
            refused("--deadline=now run.sh"),
            "sbatch: --deadline: use --time"
        );
        assert!(refused("--nonsense run.sh").contains("--nonsense"));
        assert!(parse("sbatch", words("--gres=gpu:1 --partition=gpu run.sh")).is_ok());
    }

    #[test]
    fn the_manual_lists_each_option_in_its_row() {
        let document = include_str!("../../../doc/reference/slurm.md");
        for option in OPTIONS {
            let start = match option.support {
                Met => "| works ",
                Hint => "| accepted ",
                Refused(_) => "| refused ",
            };
            let row = document
                .lines()
                .find(|line| line.starts_with(start))
                .expect("the row exists");
            assert!(
                row.contains(&format!("`--{}`", option.long)),
                "--{}",
                option.long
            );
        }
    }
}
