//! The OpenAPI document describes all lists and all options of a job.

use crate::support::{Dev, Http, check_all_lists};

#[test]
fn all_lists_match_the_openapi_document() {
    rootless!();
    let dev = Dev::with_gateway(1);
    Http::of_new_user(&dev, "ann");
    dev.write("input", "data");
    dev.put("input");
    dev.wait(&dev.submit(&["--", "false"]));
    dev.wait(&dev.submit(&["--input", "input", "--", "cp", "input", "output"]));
    dev.submit(&["--hold", "--", "true"]);

    check_all_lists(&dev);
}

#[test]
fn every_option_of_a_job_is_a_field_of_its_request() {
    rootless!();
    let dev = Dev::with_gateway(1);

    // These options have no field of the same name: `agreement` needs a signed command, `put` is a
    // second job, and the others only concern the client's own machine.
    let others = "agreement each_line each_file each_row software no_input copy env_all resume dry_run store_only file wait follow get \
                  keep_results old_value put merge force label keep_order ignore_failures cluster json quiet color help";
    let document = Http::of(&dev).get("/openapi.json").json();
    let help = dev.zg(&["submit", "--help"]).text();
    let options = help
        .lines()
        .filter(|line| line.starts_with("  -") || line.starts_with("      --"))
        .filter_map(|line| line.split_once("--"));
    let options: Vec<String> = options
        .filter_map(|(_, rest)| Some(rest.split([' ', '[']).next()?.replace('-', "_")))
        .collect();
    let fields = &document["components"]["schemas"]["JobRequest"]["properties"];
    let is_missing = |option: &&String| {
        fields.get(option).is_none() && !others.split(' ').any(|other| other == *option)
    };
    assert!(options.contains(&"image".to_owned()), "{help}");
    assert_eq!(
        options.iter().filter(is_missing).collect::<Vec<_>>(),
        [""; 0]
    );
}
