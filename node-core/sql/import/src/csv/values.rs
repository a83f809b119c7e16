//! Decides how the cells of each column are read: as numbers, dates or text.
//!
//! A whole column decides, so `1.234` beside `12,5` is a thousand. If it cannot, the other columns do, then an option.

use std::borrow::Cow;

use super::{date, number::Number, split::Row};
use crate::{
    ImportError, Options,
    options::{DateOrder, Decimal},
    target::{Placed, Target, Wanted, shown, text_literal},
};

/// Words for a number or date that is not known.
const MISSING: [&str; 10] = ["", "na", "n/a", "#n/a", "nan", "null", "none", "-", "–", "\\n"];

pub(super) fn is_missing(cell: &str) -> bool {
    MISSING.iter().any(|word| cell.eq_ignore_ascii_case(word))
}

/// The way in which the cells of one column are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    Text,
    /// With the type of a new column.
    Number(Decimal, &'static str),
    Date(DateOrder),
    Truth,
}

/// The cells of a column that are not missing, each with its line.
struct Cells<'a> {
    placed: &'a Placed<'a>,
    all: Vec<(usize, &'a str)>,
}

impl Reader {
    /// Chooses the reader of each column, which comes with the place of its cells.
    pub(super) fn of_all(
        rows: &[Row<'_>],
        columns: &[(usize, &Placed<'_>)],
        separator: u8,
        target: &mut Target<'_>,
    ) -> Result<Vec<Self>, ImportError> {
        let options = target.options;
        if options.is_exact {
            return Ok(vec![Self::Text; columns.len()]);
        }
        let columns = || {
            columns.iter().map(|(at, placed)| {
                let all =
                    rows.iter().map(|row| (row.line, row.cell(*at))).filter(|it| !is_missing(it.1));
                Cells { placed, all: all.collect() }
            })
        };
        let shown: Vec<Decimal> =
            columns().filter_map(|cells| cells.shown_decimal(separator)).collect();
        let of_file = shown.first().copied().filter(|first| shown.iter().all(|it| it == first));
        let orders: Vec<DateOrder> = columns().filter_map(|cells| cells.shown_order()).collect();
        let order = orders.first().copied().filter(|first| orders.iter().all(|it| it == first));
        columns().map(|cells| cells.reader((of_file, order), separator, target)).collect()
    }

    /// The type of a new column.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Number(_, kind) => kind,
            Self::Date(_) => "DATE",
            Self::Text | Self::Truth => "TEXT",
        }
    }

    /// A cell as SQL. The error says why the column cannot take it.
    pub(super) fn literal(
        self,
        cell: &str,
        placed: &Placed<'_>,
        options: &Options,
    ) -> Result<Cow<'static, str>, String> {
        let wrong = |what: &str| {
            format!("{} is no {what}, but the column {} holds {what}s", shown(cell), placed.quoted)
        };
        let text = |text: &str| text_literal(text, options).into();
        let is_word = |words: [&str; 3]| words.iter().any(|word| cell.eq_ignore_ascii_case(word));
        Ok(match self {
            Self::Text if cell.is_empty() && !placed.column.is_some_and(|it| it.is_required) => {
                "NULL".into()
            }
            Self::Text => text(cell),
            _ if is_missing(cell) => "NULL".into(),
            Self::Number(..) | Self::Truth if is_word(["true", "yes", "1"]) => "1".into(),
            Self::Number(..) | Self::Truth if is_word(["false", "no", "0"]) => "0".into(),
            Self::Truth => return Err(wrong("truth value")),
            Self::Number(decimal, _) => match Number::parse(cell, decimal) {
                Some(number) => number.sql.into(),
                // Such as `007` or `+7`.
                None if Number::is_plain(cell)
                    && (decimal == Decimal::Point || !cell.contains('.')) =>
                {
                    cell.to_owned().into()
                }
                None => return Err(wrong("number")),
            },
            Self::Date(order) => match date::parse(cell, order) {
                Some(date) => text(&date),
                // ISO 8601 with a zone, or seconds since 1970.
                None if cell
                    .get(..10)
                    .is_some_and(|day| day.contains('-') && date::is_any(day)) =>
                {
                    text(cell)
                }
                None if cell.parse::<f64>().is_ok_and(|seconds| 1e6 < seconds) => text(cell),
                None => {
                    return Err(format!(
                        "{}; write it as 2024-01-31, or add dates=text",
                        wrong("date")
                    ));
                }
            },
        })
    }
}

impl Cells<'_> {
    fn wanted(&self) -> Wanted {
        self.placed.column.map_or(Wanted::Any, |column| column.wanted())
    }

    /// The cells as numbers, if all are.
    fn numbers(&self, decimal: Decimal) -> Option<Vec<Number>> {
        self.all.iter().map(|(_, cell)| Number::parse(cell, decimal)).collect()
    }

    fn dates(&self, order: DateOrder) -> Option<Vec<String>> {
        self.all.iter().map(|(_, cell)| date::parse(cell, order)).collect()
    }

    /// The decimal sign that these cells prove. Between commas, `1,2` proves nothing, because it may be a list.
    fn shown_decimal(&self, separator: u8) -> Option<Decimal> {
        let has_decimals = |numbers: Vec<Number>| numbers.iter().any(|number| number.has_decimals);
        match (self.wanted(), self.numbers(Decimal::Point), self.numbers(Decimal::Comma)) {
            (Wanted::Text, ..) => None,
            (_, Some(numbers), None) => has_decimals(numbers).then_some(Decimal::Point),
            (Wanted::Any, None, Some(_)) if separator == b',' => None,
            (_, None, Some(numbers)) => has_decimals(numbers).then_some(Decimal::Comma),
            _ => None,
        }
    }

    fn shown_order(&self) -> Option<DateOrder> {
        match (self.dates(DateOrder::DayFirst), self.dates(DateOrder::MonthFirst)) {
            (Some(_), None) => Some(DateOrder::DayFirst),
            (None, Some(_)) => Some(DateOrder::MonthFirst),
            _ => None,
        }
    }

    /// `decimal` and `order` are those that the whole file shows.
    fn reader(
        &self,
        (decimal, order): (Option<Decimal>, Option<DateOrder>),
        separator: u8,
        target: &mut Target<'_>,
    ) -> Result<Reader, ImportError> {
        let (wanted, options, name) = (self.wanted(), target.options, &self.placed.quoted);
        if matches!(wanted, Wanted::Number | Wanted::Any) && !self.all.is_empty() {
            let decimal = options.decimal.or(self.shown_decimal(separator)).or(decimal);
            let decimal = decimal.map_or_else(|| self.usual_decimal(separator), Ok)?;
            match self.numbers(decimal) {
                Some(all) if all.iter().all(|it| it.kind() == "INTEGER") => {
                    return Ok(Reader::Number(decimal, "INTEGER"));
                }
                Some(_) => return Ok(Reader::Number(decimal, "REAL")),
                None if wanted == Wanted::Number => return Ok(Reader::Number(decimal, "REAL")),
                None => {}
            }
        }
        let order = options.dates.or(self.shown_order()).or(order);
        if matches!(wanted, Wanted::Date | Wanted::Any)
            && order != Some(DateOrder::Text)
            && !self.all.is_empty()
        {
            let order = order.map_or_else(|| self.any_order(), Ok)?;
            let dates = self.dates(order);
            let mut pairs = self.all.iter().zip(dates.iter().flatten());
            if let Some(((_, cell), date)) = pairs.find(|((_, cell), date)| cell != date) {
                target.note(format!(
                    "the dates in the column {name} were converted, such as {} to {date}",
                    shown(cell)
                ));
            }
            if dates.is_some() || wanted == Wanted::Date {
                return Ok(Reader::Date(order));
            }
        }
        if wanted == Wanted::Any
            && let Some((line, cell)) = self.stray_word()
        {
            target.note(format!(
                "the column {name} holds text, because {} in line {line} is no number",
                shown(cell)
            ));
        }
        Ok(match wanted {
            Wanted::Number => Reader::Number(Decimal::Point, "REAL"),
            Wanted::Date if order != Some(DateOrder::Text) => Reader::Date(DateOrder::DayFirst),
            Wanted::Truth => Reader::Truth,
            _ => Reader::Text,
        })
    }

    /// The decimal sign if nothing shows it. Fails if it matters, unless it is a point in a file with commas.
    fn usual_decimal(&self, separator: u8) -> Result<Decimal, ImportError> {
        let may_be_numbers =
            self.wanted() == Wanted::Number || self.numbers(Decimal::Comma).is_some();
        let is_unclear = |(_, cell): &&(usize, &str)| {
            let [point, comma] = [Decimal::Point, Decimal::Comma].map(|it| Number::parse(cell, it));
            comma.is_some() && point != comma && (separator == b';' || cell.contains(','))
        };
        match self.all.iter().find(is_unclear).filter(|_| may_be_numbers) {
            None => Ok(Decimal::Point),
            Some((line, cell)) => Err(ImportError::at(
                *line,
                format!(
                    "{} has two meanings; name the sign before decimals with decimal=point or decimal=comma",
                    shown(cell)
                ),
            )),
        }
    }

    /// The order if nothing shows it. Fails if it matters.
    fn any_order(&self) -> Result<DateOrder, ImportError> {
        let may_be_dates =
            self.wanted() == Wanted::Date || self.dates(DateOrder::DayFirst).is_some();
        let is_unclear = |(_, cell): &&(usize, &str)| {
            date::parse(cell, DateOrder::DayFirst) != date::parse(cell, DateOrder::MonthFirst)
        };
        match may_be_dates.then(|| self.all.iter().find(is_unclear)).flatten() {
            None => Ok(DateOrder::DayFirst),
            Some((line, cell)) => Err(ImportError::at(
                *line,
                format!(
                    "the order of day and month in {} is unclear; add dates=dmy, dates=mdy or dates=text",
                    shown(cell)
                ),
            )),
        }
    }

    /// The first cell that is no number, if most others are.
    fn stray_word(&self) -> Option<(usize, &str)> {
        let is_word = |(_, cell): &&(usize, &str)| {
            !cell.bytes().all(|it| it.is_ascii_digit() || b"+-.,".contains(&it))
        };
        let is_rare = 2 * self.all.iter().filter(is_word).count() <= self.all.len();
        self.all.iter().find(is_word).copied().filter(|_| is_rare)
    }
}
