//! Tests which variables of a shell a job gets.

use super::*;

/// The environment that these values of `--env` give in a shell with these variables.
fn named(shell: &str, options: &str) -> Result<Environment, Failure> {
    let request = JobRequest {
        env: options
            .split_whitespace()
            .map(|word| word.to_owned().into())
            .collect(),
        ..JobRequest::default()
    };
    in_shell(shell, &request)
}

fn in_shell(shell: &str, request: &JobRequest) -> Result<Environment, Failure> {
    let pairs = shell.split(' ').filter_map(|pair| pair.split_once('='));
    let shell = pairs.map(|(name, value)| (name.into(), value.into()));
    Environment::in_shell(shell.collect(), request, &TemplateNames::default())
}

/// The names that a job gets by default.
fn offered(environment: &Environment, inheritance: Inheritance) -> String {
    let variables = environment.offered(inheritance, false);
    let names = variables.iter().map(|(name, _)| name.to_string_lossy());
    Vec::from_iter(names).join(" ")
}

/// The job's variables, without the time zone of the computer that runs the test.
fn shown(environment: &Environment) -> String {
    let mut pairs = Vec::new();
    for Variable { name, value } in &environment.variables {
        if name.0 != b"TZ" {
            pairs.push(format!("{name}={}", value.as_ref().unwrap()));
        }
    }
    pairs.join(" ")
}

fn with_defaults(
    mut environment: Environment,
    inheritance: Inheritance,
    consent: &Consent,
) -> Environment {
    let offered = environment.offered(inheritance, false);
    environment.add_defaults(offered, consent, inheritance, &TemplateNames::default());
    environment
}

#[test]
fn a_name_that_only_resembles_one_of_the_machine_is_inherited() {
    let names = "WINDOW TEMP HIST_BINS WT_DECAY HOST USE_PROXY term PBS_CONC LOADER_NUM_THREADS";
    let shell = format!("{}=0.5", names.replace(' ', "=0.5 "));

    let environment = named(&shell, "").unwrap();

    assert_eq!(offered(&environment, Inheritance::Workspace), names);
}

#[test]
fn the_variables_of_this_machine_go_only_on_request() {
    let shell =
        "LR=0.5 TMP=/mine PBS_JOBID=1 PBS_QUEUE=q MKL_NUM_THREADS=9 SSH_TTY=1 https_proxy=p";

    let usual = named(shell, "").unwrap();
    assert_eq!(offered(&usual, Inheritance::Workspace), "LR");

    let some = named(shell, "TMP SSH_* LR=1").unwrap();
    assert_eq!(shown(&some), "TMP=/mine LR=1 SSH_TTY=1");
    assert_eq!(offered(&some, Inheritance::Workspace), "");

    let request = JobRequest {
        env_all: true,
        ..JobRequest::default()
    };
    let all = in_shell(&format!("{shell} ZG_JOB=1 PWD=/a"), &request).unwrap();
    assert_eq!(shown(&all), shell);
}

#[test]
fn a_variable_that_is_not_set_cannot_be_copied() {
    for option in ["B", "B*"] {
        let refusal = named("A=1", option).err().unwrap();
        assert!(refusal.message.contains(option), "{refusal:?}");
    }
}

#[test]
fn the_home_and_the_path_go_only_where_they_are_true() {
    let environment = named("HOME=/h USER=ann XDG_DATA_HOME=/h/d PATH=/bin", "").unwrap();

    assert_eq!(
        offered(&environment, Inheritance::Home),
        "HOME USER XDG_DATA_HOME PATH"
    );
    assert_eq!(offered(&environment, Inheritance::NoHome), "PATH");
    assert_eq!(environment.offered(Inheritance::NoHome, true), []);
}

#[test]
fn neither_a_withheld_variable_nor_the_namesake_of_a_secret_is_sent() {
    let request = JobRequest {
        secret: vec!["STORED".into()],
        ..JobRequest::default()
    };
    let consent = Consent {
        withheld: ["TOKEN".to_owned()].into(),
        ..Consent::default()
    };
    let environment = in_shell("LR=1 TOKEN=t STORED=s", &request).unwrap();

    let environment = with_defaults(environment, Inheritance::Home, &consent);

    assert_eq!(shown(&environment), "LR=1 LANG=C");
}

#[test]
fn git_gets_our_settings_after_those_of_the_user_that_are_complete() {
    let shell = "GIT_CONFIG_COUNT=2 GIT_CONFIG_KEY_0=a.b GIT_CONFIG_VALUE_0=c";
    let environment = named(shell, "").unwrap();

    let environment = with_defaults(environment, Inheritance::Workspace, &Consent::default());

    let value = |name| environment.value(name).unwrap();
    assert_eq!(value("GIT_CONFIG_KEY_0"), "a.b");
    assert_eq!(value("GIT_CONFIG_KEY_1"), "core.checkStat");
    assert_eq!(value("GIT_CONFIG_COUNT"), "3");
}
