//! Splits the shell's input into commands.
//!
//! A command of the shell ends with its line. SQL ends with a semicolon. Trough's shell took one statement a
//! line, so SQL also ends before a line that begins a command, or in a text without semicolons a statement. But
//! it ends there only if SQLite's parser finds it whole, and cannot use that line.

use std::{borrow::Cow, io};

use tako_sqlite::{first_statement, skip_comments};

use crate::{
    help::{COMMANDS, canonical},
    syntax::{Syntax, is_surely_whole, syntax_of, tokens},
    words::first_word,
};

/// Words that begin a statement.
const BEGINNING: &str = "SELECT WITH VALUES EXPLAIN PRAGMA INSERT REPLACE UPDATE DELETE CREATE DROP ALTER \
    ANALYZE REINDEX VACUUM BEGIN COMMIT END ROLLBACK SAVEPOINT";
/// Tokens that follow the name of a column, but never that of a command.
const AFTER_COLUMN: &str = "= < > ! , ( ) | IS IN NOT LIKE GLOB BETWEEN AND OR AS FROM";
/// Files that were joined have this mark at the start of each.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// A command of the shell, or a statement of SQL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The text, without the semicolon and the comments before it.
    pub text: String,
    /// The line of the input on which it begins, from 1.
    pub line: usize,
}

/// The text of a file or pipe.
///
/// # Errors
/// `InvalidData` with the line, if the bytes are no text.
pub fn decoded(bytes: Vec<u8>) -> io::Result<String> {
    let wrong = |why: String| Err(io::Error::new(io::ErrorKind::InvalidData, why));
    if bytes.starts_with(b"SQLite format 3\0") {
        return wrong(
            "it is a database, not SQL; load it with sqlite3 FILE .dump | tako sql -w DATABASE"
                .into(),
        );
    }
    let text = tako_types::text_of(bytes)?;
    // SQLite would end the statement there, perhaps before its WHERE.
    match text.split_once('\0') {
        Some((before, _)) => {
            let line = 1 + with_line_feeds(before).matches('\n').count();
            wrong(format!(
                "line {line} has a NUL character; save the file as UTF-8, and write char(0) in SQL"
            ))
        }
        None => Ok(text),
    }
}

/// The text with a line feed for each CR that ends a line alone. All offsets stay.
fn with_line_feeds(text: &str) -> Cow<'_, str> {
    let mut changed = Cow::Borrowed(text);
    for (at, _) in text.match_indices('\r').filter(|(at, _)| !text[at + 1..].starts_with('\n')) {
        changed.to_mut().replace_range(at..=at, "\n");
    }
    changed
}

fn is_among(word: &str, list: &str) -> bool {
    list.split(' ').any(|it| it.eq_ignore_ascii_case(word))
}

/// True for a command that the shell carries out itself. Those of `sqlite3` begin with a dot.
#[must_use]
pub fn is_command(text: &str) -> bool {
    let (word, _) = first_word(text);
    let is_dotted = text.strip_prefix('.').is_some_and(|it| it.starts_with(char::is_alphabetic));
    is_dotted
        || (!is_among(&word, BEGINNING)
            && COMMANDS.iter().any(|(name, _)| *name == canonical(&word)))
}

/// The SQL of a command; `None` if it has none.
fn sql_in(text: &str) -> Option<&str> {
    match first_word(text) {
        (word, _) if word == "REDUCE" => Some(skip_comments(&text.trim_start()[word.len()..])),
        _ => (!is_command(text)).then_some(text),
    }
}

fn first_line(text: &str) -> &str {
    text.split_once('\n').map_or(text, |(line, _)| line)
}

/// True if Enter begins another line. UPDATE and DELETE wait for a semicolon, because WHERE may still follow.
#[must_use]
pub fn needs_more(text: &str) -> bool {
    let text = with_line_feeds(text);
    let Some((start, end)) = Splitter::new(&text).last() else { return false };
    let Some(sql) = sql_in(&text[start..end]) else { return false };
    let extent = first_statement(&text[start..], &|_| false);
    let may_harm = is_among(&first_word(&text[start..]).0, "UPDATE DELETE WITH EXPLAIN");
    !extent.has_semicolon && (may_harm || extent.is_open || syntax_of(sql) == Syntax::Unfinished)
}

/// The commands of a text.
#[must_use]
pub fn commands(original: &str) -> Vec<Command> {
    let text = with_line_feeds(original);
    let (mut line, mut counted) = (1, 0);
    let command = |(start, end): (usize, usize)| {
        line += text[counted..start].matches('\n').count();
        counted = start;
        let (sql, original) = (&text[start..end], &original[start..end]);
        let mut kept = sql.to_owned();
        if sql != original {
            // Within quotes, a CR is data.
            for token in tokens(sql) {
                let at = token.as_ptr().addr() - sql.as_ptr().addr();
                kept.replace_range(at..at + token.len(), &original[at..at + token.len()]);
            }
        }
        Command { text: kept, line }
    };
    Splitter::new(&text).map(command).collect()
}

/// Yields the start and end of each command.
struct Splitter<'a> {
    text: &'a str,
    rest: &'a str,
    /// True if some line ends with a semicolon. Then each statement needs one.
    has_semicolons: bool,
}

impl<'a> Splitter<'a> {
    fn new(text: &'a str) -> Self {
        let has_semicolons = text.lines().any(|line| line.trim_end().ends_with(';'));
        Self { text, rest: text, has_semicolons }
    }

    /// Skips comments, also those of `sqlite3`, which begin with `#`.
    fn skip_to_command(&mut self) {
        loop {
            self.rest = skip_comments(self.rest);
            match self.rest.chars().next() {
                Some('#') => self.rest = &self.rest[first_line(self.rest).len()..],
                Some(skipped @ (BYTE_ORDER_MARK | ';')) => {
                    self.rest = &self.rest[skipped.len_utf8()..]
                }
                _ => return,
            }
        }
    }

    /// True if a text may begin with a command or a statement of its own.
    fn may_begin(&self, text: &str) -> bool {
        if !text.starts_with(|c: char| c.is_alphabetic() || c == '.') {
            return false;
        }
        let line = first_line(text);
        match is_command(line) {
            true => {
                first_word(line).0 == "REDUCE"
                    || !tokens(line).nth(1).is_some_and(|token| is_among(token, AFTER_COLUMN))
            }
            false => !self.has_semicolons && is_among(&first_word(line).0, BEGINNING),
        }
    }

    /// True if the statement at the start of `sql` ends before the line at the offset `at`.
    fn ends_before(&self, sql: &str, at: usize) -> bool {
        if !self.may_begin(&sql[at..]) {
            return false;
        }
        match syntax_of(&sql[..at]) {
            Syntax::Unfinished => return false,
            Syntax::Wrong => return true,
            // SQLite takes any words for the type of a new column, also `CONNECT other`.
            Syntax::Whole if first_word(sql).0 == "ALTER" => return true,
            Syntax::Whole => {}
        }
        // The line may still be an alias. It is one if the statement goes on after it.
        let line = first_statement(first_line(&sql[at..]), &|_| false);
        let mut end = at + line.length;
        if !line.has_semicolon {
            let following = skip_comments(&sql[end..]);
            match tokens(following).next() {
                Some(token) if !self.may_begin(following) => {
                    end = sql.len() - following.len() + token.len()
                }
                // One word may as well be a command.
                _ => {
                    return tokens(&sql[at..end]).nth(1).is_none() || !is_surely_whole(&sql[..end]);
                }
            }
        }
        syntax_of(&sql[..end]) == Syntax::Wrong
    }
}

impl Iterator for Splitter<'_> {
    type Item = (usize, usize);

    fn next(&mut self) -> Option<Self::Item> {
        self.skip_to_command();
        let (rest, start) = (self.rest, self.text.len() - self.rest.len());
        if rest.is_empty() {
            return None;
        }
        let (before, extent) = match sql_in(rest) {
            Some(sql) => {
                (rest.len() - sql.len(), first_statement(sql, &|at| self.ends_before(sql, at)))
            }
            None => (0, first_statement(first_line(rest), &|_| false)),
        };
        let length = before + extent.length;
        self.rest = &rest[length..];
        let command = &rest[..length - usize::from(extent.has_semicolon)];
        Some((start, start + command.trim_ascii_end().len()))
    }
}

#[cfg(test)]
mod tests;
