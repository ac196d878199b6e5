//! The rules that keep the help short and the commands alike.

use crate::zg::{Help, UNLISTED, all_helps, run, stdout};

pub const DAILY: [&str; 9] = [
    "run", "submit", "list", "logs", "wait", "get", "table", "cancel", "explain",
];

#[test]
fn the_first_helps_fit_one_screen_of_a_narrow_terminal() {
    for (line, lines_max) in [("--help", 30), ("run -h", 60)] {
        let help = String::from_utf8(run(line, 80).stdout).expect("it is text");
        assert!((20..=lines_max).contains(&help.lines().count()), "{help}");
    }
}

#[test]
fn job_set_names_its_options_as_run_does() {
    let run = Help::of(vec!["run".into()]);
    let set = Help::of(vec!["job".into(), "set".into()]);
    assert!(set.options().contains(&("--jobs", Some("-j"))));
    for option in set.options() {
        assert!(run.options().contains(&option), "{option:?}");
    }
}

#[test]
fn the_daily_verbs_come_first_and_are_also_below_job() {
    assert_eq!(Help::of(Vec::new()).commands()[..DAILY.len()], DAILY);

    for verb in DAILY {
        let below_job = stdout(&format!("job {verb} --help")).replace("Usage: zg job", "Usage: zg");
        assert_eq!(stdout(&format!("{verb} --help")), below_job);
    }
}

#[test]
fn the_full_help_lists_all_commands_except_those_for_programs() {
    let help = Help::of(Vec::new());
    let mut expected = [&help.commands()[..], &UNLISTED, &["ls", "help"]].concat();
    expected.sort_unstable();

    // The completion script knows every command, in lines such as `zg,run)`.
    let script = stdout("completions bash");
    let mut all: Vec<&str> = script
        .lines()
        .filter_map(|line| line.trim().strip_circumfix("zg,", ')'))
        .collect();
    all.sort_unstable();
    assert_eq!(all, expected);
}

#[test]
fn no_help_names_a_file_of_the_source_tree() {
    for help in all_helps() {
        for part in ["doc/", "src/", "crates/", "examples/", ".md", ".rs"] {
            assert!(!help.text.contains(part), "{} has {part}", help.name());
        }
    }
}

#[test]
fn every_noun_has_the_same_verbs_and_aliases() {
    for help in all_helps() {
        let noun = help.words.join(" ");
        for verb in help.commands() {
            let alias = match (noun.as_str(), verb) {
                // `job ls` also lists files, and a grant is revoked.
                ("" | "job", "list" | "ls") | ("ledger account", "revoke") => {
                    continue;
                }
                (_, "list") => "ls",
                (_, "remove") => "rm",
                (
                    _,
                    "new" | "create" | "ls" | "show" | "stat" | "rm" | "delete" | "forget"
                    | "revoke" | "stop",
                ) => panic!("zg {noun} {verb}: use add, list, info or remove"),
                _ => continue,
            };
            assert_eq!(
                stdout(&format!("{noun} {alias} -h")),
                stdout(&format!("{noun} {verb} -h"))
            );
        }
    }
}

#[test]
fn what_can_be_created_can_be_listed_and_removed() {
    for noun in "job file node user key token secret budget project service task".split(' ') {
        let help = Help::of(vec![noun.to_owned()]);
        for verb in ["list", "remove"] {
            assert!(help.commands().contains(&verb), "zg {noun} {verb}");
        }
    }
}

#[test]
fn earlier_verbs_remain_as_aliases() {
    for (noun, earlier, verb) in [
        ("job", "forget", "remove"),
        ("node", "forget", "remove"),
        ("key", "revoke", "remove"),
        ("token", "revoke", "remove"),
        ("service", "stop", "remove"),
        ("token", "new", "add"),
        ("task", "register", "add"),
        ("ledger account", "new", "add"),
        ("ledger reservation", "create", "add"),
        ("file", "stat", "info"),
        ("ledger", "show", "info"),
    ] {
        assert_eq!(
            stdout(&format!("{noun} {earlier} -h")),
            stdout(&format!("{noun} {verb} -h"))
        );
    }
}
