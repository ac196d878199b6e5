//! The options of `sbatch` and `srun` that constrain where a job may run: GPUs, licenses, features
//! and nodes.

use std::fmt::Display;

use clap::ArgMatches;
use client::JobRequest;
use client::report::Failure;
use client::request::{GpuAmount, PoolAmount};
use wire::limit::NAMED_NODES_MAX;
use wire::resources::{NamedAmounts, WHOLE, thousandths_text};

use crate::options::text;

/// A request with only these options. Its amounts are per node, for `nodes` nodes with `tasks`
/// tasks each.
pub fn request(matches: &ArgMatches, tasks: u32, nodes: u32) -> Result<JobRequest, Failure> {
    let items = |option| {
        let value = text(matches, option)
            .filter(|value| !value.eq_ignore_ascii_case("none"))
            .unwrap_or_default();
        value.split(',').filter(|item| !item.is_empty())
    };

    let mut request = JobRequest {
        exclusive: matches.contains_id("exclusive"),
        ..JobRequest::default()
    };
    for (option, times) in [
        ("gpus", 1),
        ("gpus-per-node", 1),
        ("gpus-per-task", tasks.into()),
    ] {
        for item in items(option) {
            add_gres(&mut request, &format!("gpu:{item}"), times).map_err(wrong(option))?;
        }
        if let Some(gpus) = request.gpus.as_mut().filter(|_| option == "gpus") {
            gpus.0 = (gpus.0 / WHOLE).div_ceil(nodes.into()) * WHOLE;
        }
    }
    items("gres")
        .try_for_each(|item| add_gres(&mut request, item, 1))
        .map_err(wrong("gres"))?;

    for item in items("licenses") {
        let (name, count) = item.split_once([':', '*']).unwrap_or((item, "1"));
        let name = name.split_once('@').map_or(name, |(name, _server)| name);
        let mut license: PoolAmount = format!("{name}={count}")
            .parse()
            .map_err(wrong("licenses"))?;
        license.amount = license.amount.div_ceil(nodes.into());
        request.resource.push(license);
    }
    for item in items("constraint") {
        request
            .require
            .extend(label_rules(item).map_err(wrong("constraint"))?);
    }

    let hosts = |option| {
        host_list(text(matches, option).unwrap_or_default(), NAMED_NODES_MAX).map_err(wrong(option))
    };
    Ok(JobRequest {
        node: hosts("nodelist")?,
        exclude_node: hosts("exclude")?,
        ..request
    })
}

/// Returns a function that reports an error in the value of `option`.
fn wrong<E: Display>(option: &str) -> impl Fn(E) -> Failure {
    move |why| Failure::usage(format!("--{option}: {why}"))
}

/// GPUs and named amounts, as Slurm lists them.
pub fn gres(gpus_milli: u64, named: &NamedAmounts) -> Vec<String> {
    let gpus = (gpus_milli > 0).then(|| format!("gpu:{}", thousandths_text(gpus_milli)));
    gpus.into_iter()
        .chain(
            named
                .iter()
                .map(|(name, amount)| format!("{name}:{amount}")),
        )
        .collect()
}

/// Adds `NAME[:TYPE][:COUNT]`. The type must be a label of the worker.
fn add_gres(request: &mut JobRequest, item: &str, times: u64) -> Result<(), Failure> {
    let mut parts: Vec<&str> = item
        .trim_start_matches("gres/")
        .trim_start_matches("gres:")
        .split(':')
        .collect();
    let is_number = |part: &mut &str| {
        part.starts_with(|c: char| c.is_ascii_digit() || c == '-')
            && !part.contains(char::is_alphabetic)
    };
    let count = match parts.pop_if(is_number) {
        Some(count) => count
            .parse::<u32>()
            .map_err(|_| Failure::usage(format!("'{count}' is not a whole number")))?,
        None => 1,
    };
    let amount = u64::from(count) * times;

    let (name, kind) = match parts[..] {
        [name] => (name, None),
        [name, kind] => (name, Some(kind)),
        _ => {
            return Err(Failure::usage(format!(
                "'{item}' is not NAME[:TYPE][:COUNT], such as gpu:2"
            )));
        }
    };
    if amount == 0 {
        return Ok(());
    }

    request.require.extend(kind.map(str::to_owned));
    if name == "gpu" {
        request.gpus = Some(GpuAmount(
            request
                .gpus
                .map_or(0, |gpus| gpus.0)
                .max(amount.saturating_mul(WHOLE)),
        ));
    } else {
        let pool = name
            .parse::<PoolAmount>()
            .map_err(|error| Failure::usage(error.to_string()))?;
        request.resource.push(PoolAmount { amount, ..pool });
    }
    Ok(())
}

/// Turns `a&b`, `a|b`, `[a|b]` and `(a|b)&c` into rules for `--require`.
fn label_rules(constraint: &str) -> Result<Vec<String>, Failure> {
    let rule = |part: &str| {
        let inner = part
            .strip_prefix(['(', '['])
            .and_then(|part| part.strip_suffix([')', ']']));
        let is_ambiguous = inner.is_none() && part.contains('|') && constraint.contains('&');
        let rule = inner.unwrap_or(part);
        if is_ambiguous || rule.contains(['(', ')', '[', ']', '*']) {
            return Err(Failure::usage(format!(
                "'{constraint}' is not supported: use a form such as a&b, a|b or (a|b)&c"
            )));
        }
        Ok(rule.to_owned())
    };
    constraint.split('&').map(rule).collect()
}

/// Expands a list of nodes to select or print.
pub fn hosts(list: &str) -> Result<Vec<String>, Failure> {
    host_list(list, 100_000)
}

/// Expands a list such as `gpu[01-03,7],login` into at most `max` names.
fn host_list(list: &str, max: usize) -> Result<Vec<String>, Failure> {
    let wrong = || {
        Failure::usage(format!(
            "'{list}' is not a list of at most {max} nodes, such as a,b or n[01-04]"
        ))
    };
    let mut hosts = Vec::new();
    let mut prefixes = vec![String::new()];
    let mut rest = list;

    while let Some(at) = rest.find([',', '[']) {
        prefixes
            .iter_mut()
            .for_each(|prefix| *prefix += &rest[..at]);
        if rest[at..].starts_with(',') {
            hosts.extend(std::mem::replace(&mut prefixes, vec![String::new()]));
            rest = &rest[at + 1..];
            continue;
        }

        let (ranges, after) = rest[at + 1..].split_once(']').ok_or_else(wrong)?;
        let mut longer = Vec::new();
        for range in ranges.split(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let bounds = first
                .parse::<u64>()
                .ok()
                .zip(last.parse::<u64>().ok())
                .filter(|(from, to)| from <= to);
            for number in bounds.map(|(from, to)| from..=to).ok_or_else(wrong)? {
                longer.extend(
                    prefixes
                        .iter()
                        .map(|prefix| format!("{prefix}{number:0width$}", width = first.len())),
                );
                if hosts.len() + longer.len() > max {
                    return Err(wrong());
                }
            }
        }
        prefixes = longer;
        rest = after;
    }

    hosts.extend(prefixes.into_iter().map(|prefix| prefix + rest));
    hosts.retain(|host| !host.is_empty());
    Ok(hosts)
}

#[cfg(test)]
mod tests {
    use super::super::options::parse;
    use super::*;

    fn options(words: &str) -> String {
        let matches =
            parse("sbatch", words.split(' ').map(Into::into).collect()).expect("the options exist");
        request(&matches, 3, 1).map_or("refused".into(), |request| {
            serde_json::Value::from(request.to_json()).to_string()
        })
    }

    #[test]
    fn the_options_become_zg_options() {
        for (words, expected) in [
            ("--gres=gpu", r#"{"gpus":"1"}"#),
            ("--gres=gpu:0 --gpus=0 --licenses=none", "{}"),
            (
                "--gres=gpu:2080ti:2,fpga:3",
                r#"{"gpus":"2","resource":["fpga=3"],"require":["2080ti"]}"#,
            ),
            (
                "--gpus-per-task=2 -G a100:1",
                r#"{"gpus":"6","require":["a100"]}"#,
            ),
            (
                "-L matlab@db:2,stata",
                r#"{"resource":["matlab=2","stata=1"]}"#,
            ),
            ("-C (a|b)&c,d", r#"{"require":["a|b","c","d"]}"#),
            (
                "-w n[08-10,3]x,m -x o --exclusive",
                r#"{"node":["n08x","n09x","n10x","n3x","m"],"exclude_node":["o"],"exclusive":true}"#,
            ),
        ] {
            let json = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
            assert_eq!(json(&options(words)), json(expected), "{words}");
        }

        for words in [
            "--gres=gpu:-1",
            "--gpus=0.5",
            "--gres=a:b:c:1",
            "-C a|b&c",
            "-C a*2",
            "-w n[1-",
            "-x n[1-99999999]",
        ] {
            assert_eq!(options(words), "refused", "{words}");
        }
    }
}
