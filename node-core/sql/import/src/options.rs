//! The options of an import, and their names in addresses and in the shell.

use encoding_rs::Encoding;

use crate::ImportError;

/// How a file is read. Without an option, the file itself must tell.
#[derive(Debug, Clone, Default)]
pub struct Options {
    pub(crate) separator: Option<u8>,
    pub(crate) decimal: Option<Decimal>,
    pub(crate) dates: Option<DateOrder>,
    pub(crate) encoding: Option<&'static Encoding>,
    /// True if the first line is the header, every other one a row, and each value the text that it is.
    pub(crate) is_exact: bool,
    /// Most bytes of all statements.
    pub sql_bytes_max: Option<usize>,
}

/// The sign before the decimals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decimal {
    Point,
    Comma,
}

/// The meaning of `01/02/2024`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DateOrder {
    DayFirst,
    MonthFirst,
    /// No date is converted.
    Text,
}

impl Options {
    /// Sets an option by its name.
    ///
    /// # Errors
    /// [`ImportError::Invalid`] with the possible names or values.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), ImportError> {
        let wrong = |forms: &str| ImportError::Invalid(format!("{name}={value}: use {forms}"));
        match (&name.to_ascii_lowercase()[..], &value.to_ascii_lowercase()[..]) {
            ("separator", "comma" | ",") => self.separator = Some(b','),
            ("separator", "semicolon" | ";") => self.separator = Some(b';'),
            ("separator", "tab" | "\t") => self.separator = Some(b'\t'),
            ("separator", "bar" | "|") => self.separator = Some(b'|'),
            ("separator", _) => return Err(wrong("comma, semicolon, tab or bar")),
            ("decimal", "point" | ".") => self.decimal = Some(Decimal::Point),
            ("decimal", "comma" | ",") => self.decimal = Some(Decimal::Comma),
            ("decimal", _) => return Err(wrong("point or comma")),
            ("dates", "dmy") => self.dates = Some(DateOrder::DayFirst),
            ("dates", "mdy") => self.dates = Some(DateOrder::MonthFirst),
            ("dates", "text") => self.dates = Some(DateOrder::Text),
            ("dates", _) => return Err(wrong("dmy, mdy or text")),
            ("encoding", label) => {
                let found = Encoding::for_label_no_replacement(label.as_bytes());
                self.encoding =
                    Some(found.ok_or_else(|| wrong("a name such as windows-1251 or shift_jis"))?);
            }
            ("exact", "" | "on" | "1" | "true") => self.is_exact = true,
            ("exact", "off" | "0" | "false") => self.is_exact = false,
            ("exact", _) => return Err(wrong("on or off")),
            _ => {
                let text = format!(
                    "{name} is unknown; the options are separator, decimal, dates, encoding and exact"
                );
                return Err(ImportError::Invalid(text));
            }
        }
        Ok(())
    }
}
