//! Reads dates as people write them, and writes them as SQLite's functions need them.

use chrono::{Datelike as _, NaiveDate, NaiveTime};

use crate::options::DateOrder;

const CLEAR: [&str; 6] =
    ["%Y-%m-%d", "%Y/%m/%d", "%d %B %Y", "%d-%B-%Y", "%B %d, %Y", "%Y年%m月%d日"];
const DAY_FIRST: [&str; 3] = ["%d.%m.%Y", "%d/%m/%Y", "%d-%m-%Y"];
/// With points, the day is first everywhere.
const MONTH_FIRST: [&str; 3] = ["%d.%m.%Y", "%m/%d/%Y", "%m-%d-%Y"];
const TIMES: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S %p", "%I:%M %p"];

/// A date, with its time if it has one, as `2024-01-31 10:00:00`. The year must have four digits.
pub(super) fn parse(cell: &str, order: DateOrder) -> Option<String> {
    if !(8..=40).contains(&cell.len()) {
        return None;
    }
    let own = if order == DateOrder::MonthFirst { MONTH_FIRST } else { DAY_FIRST };
    CLEAR.iter().chain(&own).find_map(|form| {
        let (date, rest) =
            NaiveDate::parse_and_remainder(cell, form).ok().filter(|it| 1000 <= it.0.year())?;
        if rest.is_empty() {
            return Some(date.to_string());
        }
        let time = TIMES
            .iter()
            .find_map(|form| NaiveTime::parse_from_str(rest.strip_prefix(' ')?, form).ok())?;
        // One that SQLite reads already stays as it is.
        let date = date.to_string();
        let is_fit = cell.starts_with(&date)
            && rest.as_bytes().get(3) == Some(&b':')
            && !rest.ends_with(['m', 'M']);
        Some(if is_fit { cell.to_owned() } else { format!("{date} {time}") })
    })
}

pub(super) fn is_any(cell: &str) -> bool {
    parse(cell, DateOrder::DayFirst).or_else(|| parse(cell, DateOrder::MonthFirst)).is_some()
}
