//! `sacctmgr show user|association|account|cluster|qos`, for tools that look for their account.

use std::ffi::OsString;

use client::report::Failure;
use terminal::context::CommandResult;
use terminal::output::print;

use crate::format::{line, of_names, separated};
use crate::{CLUSTER, Context, QOS, user_name};

pub const USAGE: &str =
    "Usage: sacctmgr [-n] [-P] show user|association|account|cluster|qos [format=FIELDS]";

pub fn execute(_: &Context, words: Vec<OsString>) -> CommandResult {
    let words: Vec<String> = words
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let is_bare = has_flag(&words, 'n', "--noheader");
    let is_parsable = has_flag(&words, 'P', "--parsable2") || has_flag(&words, 'p', "--parsable");

    let plain: Vec<&String> = words.iter().filter(|word| !word.starts_with('-')).collect();
    let subject = match &plain[..] {
        [verb, subject, ..] if ["show", "list"].contains(&verb.as_str()) => {
            subject.trim_end_matches('s').to_lowercase()
        }
        _ => {
            return Err(Failure::usage("accounts are managed with zg user")
                .hint("Only sacctmgr show is supported"));
        }
    };
    let default = match subject.as_str() {
        "user" => "User,DefaultAccount,AdminLevel",
        "assoc" | "association" => "Cluster,Account,User,Partition,QOS",
        "account" => "Account,Descr,Org",
        "cluster" => "Cluster,ControlHost",
        "qo" => "Name,Priority",
        _ => {
            return Err(Failure::usage(format!(
                "'{subject}' is unknown: use user, association, account, cluster or qos"
            )));
        }
    };

    let format = plain.iter().find_map(|word| {
        word.to_lowercase()
            .strip_prefix("format=")
            .map(str::to_owned)
    });
    let columns = of_names(format.as_deref().unwrap_or(default), 10);
    let pieces = separated(columns, is_parsable.then_some("|"));

    if !is_bare {
        print(&line(&pieces, |column| column.header.clone()));
    }
    print(&line(&pieces, |column| {
        match column.field.to_lowercase().as_str() {
            "user" | "account" | "defaultaccount" | "defacct" | "descr" | "org" => user_name(),
            "cluster" => CLUSTER.into(),
            "name" | "qos" | "defaultqos" => QOS.into(),
            "adminlevel" => "None".into(),
            _ => String::new(),
        }
    }));
    Ok(0)
}

fn has_flag(words: &[String], letter: char, name: &str) -> bool {
    words.iter().any(|word| {
        word == name || word.starts_with('-') && !word.starts_with("--") && word.contains(letter)
    })
}
