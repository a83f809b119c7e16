//! Output of commands on standard output: text for people, JSON for programs.

use std::{
    fmt::Arguments,
    io::{self, Write as _},
    sync::OnceLock,
};

use clap::ValueEnum;
use serde_json::Value;
use tako_types::ErrorKind;

use crate::failure::Failure;

/// Output format of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Text, for people
    Text,
    /// JSON, for programs
    Json,
}

impl Output {
    /// Prints a result in this format.
    pub(crate) fn print(self, text: &str, json: &Value) -> Result<(), Failure> {
        match self {
            Self::Text => print(text),
            Self::Json => print_json(json),
        }
    }
}

/// The error of the first line that [`say`] could not write.
static CUT_SHORT: OnceLock<String> = OnceLock::new();

/// Prints a line to standard output. A closed pipe (`| head`) is no error, because the command's work does
/// not depend on its reader.
pub(crate) fn say(text: Arguments<'_>) {
    if let Err(error) = writeln!(io::stdout(), "{text}")
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        let _ = CUT_SHORT.set(error.to_string());
    }
}

/// Prints a line to standard error. Errors are ignored.
pub(crate) fn tell(text: Arguments<'_>) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// Fails if a part of the output was lost, for example because the disk is full.
pub(crate) fn check_all_was_said() -> Result<(), Failure> {
    match CUT_SHORT.get() {
        Some(why) => Err(Failure::unavailable(format!("cannot write all of the output: {why}"))),
        None => Ok(()),
    }
}

/// Formats rows as aligned columns; the first row is the header. Columns in `left` are aligned to the left,
/// all others to the right.
pub(crate) fn columns(rows: &[Vec<String>], left: &[usize]) -> String {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widest = |at: usize| {
        // The last cell of a shorter row is a message that may extend over the other columns.
        let cells = rows.iter().filter(|row| at + 1 < row.len() || row.len() == count);
        cells.filter_map(|row| row.get(at)).map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..count).map(widest).collect();
    let line = |row: &Vec<String>| {
        let cells = row.iter().enumerate().map(|(at, cell)| match widths.get(at).copied() {
            Some(wide) if left.contains(&at) => format!("{cell:wide$}"),
            Some(wide) if row.len() == count => format!("{cell:>wide$}"),
            _ => cell.clone(),
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Prints JSON to standard output.
pub(crate) fn print_json(value: &Value) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value)
        .map_err(|error| Failure::new(ErrorKind::Internal, error.to_string()))?;
    print(&text)
}

/// Prints a text and a line end to standard output.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    print_bytes(format!("{text}\n").as_bytes())
}

/// Prints bytes to standard output. As in [`say`], a closed pipe is no error.
pub(crate) fn print_bytes(bytes: &[u8]) -> Result<(), Failure> {
    write(bytes).or_else(|failure| if failure.is_closed_pipe() { Ok(()) } else { Err(failure) })
}

/// Prints a line of a long or endless output. A closed pipe ends the command, without a message.
pub(crate) fn print_next(text: &str) -> Result<(), Failure> {
    write(format!("{text}\n").as_bytes())
}

fn write(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| Failure::of_output(&error))
}

#[cfg(test)]
mod tests {
    use super::columns;

    #[test]
    fn columns_are_as_wide_as_their_longest_cell() {
        let row = |cells: &[&str]| cells.iter().map(|cell| (*cell).to_owned()).collect::<Vec<_>>();
        let rows =
            [row(&["node", "reads"]), row(&["n1", "1234567"]), row(&["n10", "refused by all"])];
        let short = [rows[0].clone(), rows[1].clone(), vec!["n3".to_owned(), "12".to_owned()]];
        assert_eq!(columns(&short, &[0]), "node    reads\nn1    1234567\nn3         12");
    }
}
