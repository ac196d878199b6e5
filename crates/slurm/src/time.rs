//! Slurm's forms of durations and times.

use chrono::{DateTime, Days, Local, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta};
use client::report::Failure;
use wire::WallTime;

/// Parses `minutes`, `minutes:seconds`, `hours:minutes:seconds`, `days-hours`, `days-hours:minutes`
/// or `days-hours:minutes:seconds`, and returns milliseconds, rounded up to whole minutes. `None`
/// means no limit.
pub fn time_limit(value: &str) -> Result<Option<u64>, Failure> {
    if ["unlimited", "infinite", "-1", "0"]
        .iter()
        .any(|word| value.eq_ignore_ascii_case(word))
    {
        return Ok(None);
    }

    let wrong = || {
        Failure::usage(format!(
            "--time: '{value}' is not a time such as 90, 1:30:00 or 2-12:00:00"
        ))
    };
    let (days, clock) = match value.split_once('-') {
        Some((days, clock)) => (Some(days.parse::<u64>().map_err(|_| wrong())?), clock),
        None => (None, value),
    };
    let parts = clock
        .split(':')
        .map(|part| part.parse::<u64>().map_err(|_| wrong()));
    let parts = parts.collect::<Result<Vec<u64>, _>>()?;

    let seconds = match (days, &parts[..]) {
        (None, [minutes]) => Some(minutes.saturating_mul(60)),
        (None, [minutes, seconds]) => Some(minutes.saturating_mul(60).saturating_add(*seconds)),
        (_, [hours]) => Some(hours.saturating_mul(3_600)),
        (_, [hours, minutes]) => Some(
            hours
                .saturating_mul(3_600)
                .saturating_add(minutes.saturating_mul(60)),
        ),
        (_, [hours, minutes, seconds]) => Some(
            hours
                .saturating_mul(3_600)
                .saturating_add(minutes.saturating_mul(60))
                .saturating_add(*seconds),
        ),
        _ => None,
    };

    let seconds = seconds
        .ok_or_else(wrong)?
        .saturating_add(days.unwrap_or(0).saturating_mul(86_400));
    Ok(Some(seconds.div_ceil(60).saturating_mul(60_000)).filter(|limit| *limit > 0))
}

/// Parses a time such as `2026-01-31T08:00`, `2026-01-31`, `08:00`, `noon` or `now-2days`. A time
/// of day refers to today.
pub fn moment(text: &str) -> Result<WallTime, Failure> {
    resolve(text, false)
}

/// Like `moment`, but a time of day that has passed refers to tomorrow.
pub fn next_moment(text: &str) -> Result<WallTime, Failure> {
    resolve(text, true)
}

fn resolve(text: &str, is_next: bool) -> Result<WallTime, Failure> {
    let wrong = || {
        Failure::usage(format!(
            "'{text}' is not a time such as 2027-01-31T08:00, 16:00 or now+2hours"
        ))
    };
    let time = parse(&text.to_lowercase(), Local::now(), is_next).ok_or_else(wrong)?;
    Ok(WallTime(
        u64::try_from(time.timestamp_micros()).unwrap_or(0),
    ))
}

fn parse(text: &str, now: DateTime<Local>, is_next: bool) -> Option<DateTime<Local>> {
    let local = |time: NaiveDateTime| time.and_local_timezone(Local).earliest();
    let today = now.date_naive();
    let clock = match text {
        "now" => return Some(now),
        "today" => return local(today.into()),
        "tomorrow" => return local((today + Days::new(1)).into()),
        "midnight" => "00:00",
        "noon" => "12:00",
        other => other,
    };

    if let Some(offset) = text
        .strip_prefix("now")
        .filter(|offset| offset.starts_with(['+', '-']))
    {
        let (number, unit) =
            offset.split_at(offset.find(char::is_alphabetic).unwrap_or(offset.len()));
        let units = [
            ("week", 604_800),
            ("day", 86_400),
            ("hour", 3_600),
            ("minute", 60),
            ("second", 1),
            ("", 1),
        ];
        let (_, unit) = units
            .into_iter()
            .find(|(name, _)| *name == unit.trim_end_matches('s'))?;
        return now.checked_add_signed(TimeDelta::try_seconds(
            number.parse::<i64>().ok()?.checked_mul(unit)?,
        )?);
    }

    if let Some(time) = ["%H:%M:%S", "%H:%M"]
        .iter()
        .find_map(|format| NaiveTime::parse_from_str(clock, format).ok())
    {
        let has_passed = is_next && time < now.time();
        return local((today + Days::new(has_passed.into())).and_time(time));
    }

    let date = ["%Y-%m-%dt%H:%M:%S", "%Y-%m-%dt%H:%M"]
        .iter()
        .find_map(|it| NaiveDateTime::parse_from_str(text, it).ok());
    local(date.or_else(|| {
        NaiveDate::parse_from_str(text, "%Y-%m-%d")
            .ok()
            .map(Into::into)
    })?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_count_from_now_or_from_today() {
        let now = parse("2027-01-15t13:00", Local::now(), false).unwrap();
        for (text, is_next, hours) in [
            ("now+2hours", true, 2),
            ("now-1day", false, -24),
            ("noon", false, -1),
            ("noon", true, 23),
            ("16:00", true, 3),
            ("tomorrow", true, 11),
            ("2027-01-15", true, -13),
        ] {
            assert_eq!(
                parse(text, now, is_next),
                Some(now + TimeDelta::hours(hours)),
                "{text}"
            );
        }
        for text in ["soon", "now+", "now+1eon", "now+99999999999999999weeks"] {
            assert_eq!(parse(text, now, true), None, "{text}");
        }
    }
}
