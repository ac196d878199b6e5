//! Tests which mode a job gets, and how that is explained.

use std::path::PathBuf;

use serde_json::{Value, json};
use wire::workspace::JobWorkspace;

use super::Caller::{Attended, Buyer, Detached, Live, Slurm};
use super::Delivery::{DefaultCopy, Mount, RequestedCopy};
use super::FileMode::{GivenDirectory, InPlace, InputsOnly, Snapshot};
use super::*;
use crate::surroundings::Here;

const HOME: &str = "/home/ann";
const PROJECT: &str = "/home/ann/project";
const TREE: &str = "0198c0de-0000-8000-8000-000000000000";

fn request(options: Value) -> JobRequest {
    serde_json::from_value(options).unwrap()
}

/// Ann's computer. Its workers can mount, and have nothing in common with it.
fn in_directory(path: &str) -> Surroundings {
    let here = Here {
        path: path.into(),
        home: Some(HOME.into()),
        project: (path != HOME).then(|| path.into()),
        ..Here::default()
    };
    Surroundings {
        here,
        ..Surroundings::default()
    }
}

impl Surroundings {
    fn with_shared_home(mut self) -> Self {
        self.sharing.shared = vec![PathBuf::from(HOME)];
        self
    }

    fn without_mounts(mut self) -> Self {
        self.sharing.cannot_mount = true;
        self
    }

    fn choose(&self, caller: Caller, request: &JobRequest) -> Result<Mode, Failure> {
        Mode::choose(request, caller, Submission::of(request, caller), self)
    }

    fn mode(&self, caller: Caller, options: Value) -> (FileMode, Delivery) {
        let mode = self.choose(caller, &request(options)).unwrap();
        (mode.files, mode.delivery)
    }
}

fn a_workspace() -> Project {
    Project {
        workspace: Some(JobWorkspace::default()),
        ..Project::default()
    }
}

#[test]
fn a_command_gets_a_snapshot_unless_an_option_asks_for_less() {
    let mode = |options| in_directory(PROJECT).mode(Detached, options);

    assert_eq!(mode(json!({})), (Snapshot, Mount));
    assert_eq!(mode(json!({"image": "a.tar"})), (Snapshot, Mount));
    assert_eq!(mode(json!({"no_input": true})), (InputsOnly, Mount));
    assert_eq!(mode(json!({"noop": true})), (InputsOnly, Mount));
    assert_eq!(mode(json!({"cwd": "/data"})), (GivenDirectory, Mount));
}

#[test]
fn a_job_that_strangers_may_run_gets_only_what_it_names() {
    let surroundings = in_directory(PROJECT);
    let mut jobs = vec![(Buyer, json!({}))];
    for caller in [Detached, Attended, Live] {
        jobs.push((caller, json!({"protocol": "bob"})));
        jobs.push((caller, json!({"researcher": "bob"})));
        jobs.push((caller, json!({"redundancy": 2})));
    }

    for (caller, options) in jobs {
        let mode = surroundings.choose(caller, &request(options)).unwrap();
        assert_eq!(mode.files, InputsOnly, "{mode:?}");
        assert_eq!(mode.inheritance(&surroundings, &Project::default()), None);
    }
}

#[test]
fn nothing_is_added_to_a_definition_or_to_a_slurm_job() {
    let submission = |caller, options| Submission::of(&request(options), caller);

    for options in [
        json!({"submit_dir": "/a"}),
        json!({"places": {}}),
        json!({"input": [format!("{TREE}:.")]}),
        json!({"input": [format!("{TREE}:.zg/view/project")]}),
    ] {
        assert_eq!(submission(Detached, options), Submission::Definition);
    }
    assert_eq!(submission(Slurm, json!({})), Submission::Explicit);
    let stored_input = json!({"input": [format!("{TREE}:data")]});
    assert_eq!(submission(Detached, stored_input), Submission::Wish);
}

#[test]
fn a_copy_is_made_on_request_or_if_no_worker_can_mount() {
    let usual = in_directory(PROJECT);
    let bare = in_directory(PROJECT).without_mounts();

    assert_eq!(bare.mode(Detached, json!({})), (Snapshot, DefaultCopy));
    for options in [json!({"copy": true}), json!({"no_sandbox": true})] {
        for surroundings in [&usual, &bare] {
            let mode = surroundings.mode(Detached, options.clone());
            assert_eq!(mode, (Snapshot, RequestedCopy));
        }
    }
}

#[test]
fn a_shared_directory_is_used_in_place_unless_it_is_a_project_or_the_job_is_cached() {
    let home = in_directory(HOME).with_shared_home();
    let project = in_directory(PROJECT).with_shared_home();

    assert_eq!(home.mode(Detached, json!({})).0, InPlace);
    assert_eq!(home.mode(Detached, json!({"cache": true})).0, Snapshot);
    assert_eq!(home.mode(Detached, json!({"image": "a.tar"})).0, Snapshot);
    assert_eq!(project.mode(Detached, json!({})).0, Snapshot);
}

#[test]
fn the_home_stays_private_on_a_cluster_of_this_computer_if_it_can_be_mounted() {
    let mut surroundings = in_directory(HOME).with_shared_home();
    surroundings.sharing.is_only_this_computer = true;

    assert_eq!(surroundings.mode(Detached, json!({})).0, Snapshot);
    let bare = surroundings.without_mounts();
    assert_eq!(bare.mode(Detached, json!({})).0, InPlace);
}

#[test]
fn live_files_that_cannot_be_mounted_are_used_in_place_if_the_workers_have_them() {
    let apart = in_directory(PROJECT).without_mounts();
    let shared = in_directory(PROJECT).without_mounts().with_shared_home();
    let warning = |surroundings: &Surroundings| {
        let request = JobRequest::default();
        let mode = surroundings.choose(Live, &request).unwrap();
        mode.live_warning(&request, &a_workspace())
    };

    assert_eq!(shared.mode(Live, json!({})).0, InPlace);
    assert_eq!(warning(&shared), None);
    assert_eq!(shared.mode(Live, json!({"copy": true})).0, Snapshot);
    assert_eq!(shared.mode(Attended, json!({})).0, Snapshot);

    assert_eq!(apart.mode(Live, json!({})).0, Snapshot);
    assert!(warning(&apart).unwrap().contains("read-only copy"));
}

#[test]
fn members_need_a_mount_or_a_shared_directory() {
    let bare = in_directory(PROJECT).without_mounts();

    let refusal = bare.choose(Detached, &request(json!({"nodes": 2})));
    assert!(refusal.unwrap_err().message.contains("--nodes"));
    let in_given = json!({"nodes": 2, "cwd": "/data"});
    assert_eq!(bare.mode(Detached, in_given).0, GivenDirectory);
}

#[test]
fn only_a_copy_that_the_user_did_not_request_is_explained() {
    let note = |surroundings: Surroundings, options, left_out: &[String]| {
        let request = request(options);
        let mode = surroundings.choose(Detached, &request).unwrap();
        mode.copy_note(&request, &surroundings, &a_workspace(), left_out)
    };
    let bare = || in_directory(PROJECT).without_mounts();
    let private = [".env".to_owned()];

    assert_eq!(note(in_directory(PROJECT), json!({}), &[]), None);
    assert_eq!(note(bare(), json!({"copy": true}), &[]), None);
    assert_eq!(
        note(bare(), json!({"copy": true}), &private).unwrap(),
        "the copy leaves out private files: .env. See: zg allow"
    );

    let apart = note(bare(), json!({}), &private).unwrap();
    assert!(
        apart.ends_with("at another path and without .env"),
        "{apart}"
    );
    let shared = note(bare().with_shared_home(), json!({}), &[]).unwrap();
    assert!(shared.ends_with("add --cwd ."), "{shared}");
}

#[test]
fn a_job_without_a_workspace_has_the_home_only_if_it_runs_beside_a_shared_one() {
    let inheritance = |surroundings: Surroundings, options| {
        let mode = surroundings.choose(Detached, &request(options)).unwrap();
        mode.inheritance(&surroundings, &Project::default())
    };
    let shared = || in_directory(PROJECT).with_shared_home();
    let no_home = Some(Inheritance::NoHome);

    assert_eq!(
        inheritance(shared(), json!({"cwd": "."})),
        Some(Inheritance::Home)
    );
    assert_eq!(inheritance(shared(), json!({"no_input": true})), no_home);
    assert_eq!(
        inheritance(in_directory(PROJECT), json!({"cwd": "."})),
        no_home
    );
    assert_eq!(inheritance(shared(), json!({"image": "a.tar"})), None);
}
