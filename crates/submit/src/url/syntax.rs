//! Checks and splits the URLs of a command line.

use client::report::Failure;
use client::request::Text;
use job::TemplateNames;

const READABLE: [&str; 4] = ["s3://", "hdfs://", "https://", "http://"];
const WRITABLE: [&str; 2] = ["s3://", "hdfs://"];

fn checked<'a>(word: &'a Text, option: &str, schemes: &[&str]) -> Result<&'a str, Failure> {
    let wrong = |why: String| Failure::usage(format!("{option} {word}: {why}"));
    let url = str::from_utf8(&word.0).map_err(|_| wrong("it is not UTF-8".into()))?;
    if url.split('/').nth(2).is_some_and(|host| host.contains('@')) {
        let failure = Failure::usage(format!(
            "{option}: a URL cannot contain a user or a password"
        ));
        return Err(
            failure.hint("Use a signed URL, or fetch the file in your program with --secret")
        );
    }

    match schemes.iter().find_map(|scheme| url.strip_prefix(scheme)) {
        Some(rest) if rest.is_empty() || rest.starts_with('/') && !url.starts_with("hdfs:") => {
            Err(wrong("it names no bucket or host".into()))
        }
        Some(_) => Ok(url),
        None => Err(wrong(format!(
            "it must begin with {}",
            schemes.join(" or ")
        ))),
    }
}

pub(crate) fn checked_source<'a>(url: &'a Text, option: &str) -> Result<&'a str, Failure> {
    checked(url, option, &READABLE)
}

pub fn check_destination(url: &Text) -> Result<&str, Failure> {
    checked(url, "--get", &WRITABLE)
}

/// Splits `URL[:DST]`. A colon before the path belongs to the port. A colon in a query, or between
/// digits as in a time, belongs to the URL unless it is followed by `./`.
pub(crate) fn split_target(word: &str) -> (&str, Option<&str>) {
    let host = word.find("://").map_or(0, |at| at + 3);
    let path = host
        + word[host..]
            .find('/')
            .unwrap_or(if word.starts_with("s3:") {
                0
            } else {
                word.len() - host
            });
    let colon = TemplateNames::default().last_colon(word.as_bytes());
    let Some(at) = colon.filter(|at| *at >= path) else {
        return (word, None);
    };
    let url = &word[..at];
    let target = &word[at + 1..];

    let is_digit = |character: char| character.is_ascii_digit();
    let is_of_url = url.starts_with("http") && url.contains('?')
        || url.ends_with(is_digit) && target.starts_with(is_digit);
    match target.strip_prefix("./").filter(|rest| !rest.is_empty()) {
        Some(target) => (url, Some(target)),
        None if is_of_url => (word, None),
        None => (url, Some(target)),
    }
}

#[cfg(test)]
mod tests {
    use job::{above_wildcards, name_of_url};

    use super::*;

    #[test]
    fn a_colon_after_the_host_begins_the_path_in_the_working_directory() {
        assert_eq!(
            split_target("s3://b/k:data/in"),
            ("s3://b/k", Some("data/in"))
        );
        assert_eq!(split_target("s3://b:data"), ("s3://b", Some("data")));
        assert_eq!(split_target("hdfs://h:8020/pi"), ("hdfs://h:8020/pi", None));
        for url in ["http://h:8", "http://h/f?from=a:b", "s3://b/10:00:00.log"] {
            assert_eq!(split_target(url), (url, None));
        }
        assert_eq!(
            split_target("http://h/f?t=1:./2"),
            ("http://h/f?t=1", Some("2"))
        );
    }

    #[test]
    fn an_input_is_named_after_the_last_plain_name_of_its_url() {
        let urls = [
            "s3://b",
            "s3://b/raw/",
            "s3://b/raw/*/x.csv",
            "https://h/a/x.csv?sign=1/2",
            "http://h:8/",
        ];
        let names = urls.map(|url| name_of_url(above_wildcards(url)));
        assert_eq!(names, ["b", "raw", "raw", "x.csv", "object"]);
    }
}
