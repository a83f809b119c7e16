//! Splits the shell's input into commands and words. Pure.
//!
//! A command of the shell ends with its line. SQL ends with a semicolon. Trough's shell took one statement a
//! line, so in a text without semicolons SQL also ends where a line begins another statement.

use tako_sqlite::{first_statement, skip_comments};

use super::help::{COMMANDS, canonical};

/// First words of statements that read.
const READING: [&str; 5] = ["SELECT", "WITH", "VALUES", "EXPLAIN", "PRAGMA"];
/// Words that begin a statement, and seldom continue one at the start of a line.
const BEGINNING: [&str; 15] = [
    "SELECT", "WITH", "EXPLAIN", "PRAGMA", "INSERT", "REPLACE", "UPDATE", "DELETE", "CREATE",
    "DROP", "ALTER", "ANALYZE", "BEGIN", "COMMIT", "ROLLBACK",
];
/// Words after which a statement must go on.
const CONTINUING: [&str; 15] = [
    "SELECT",
    "FROM",
    "WHERE",
    "AND",
    "OR",
    "BY",
    "SET",
    "AS",
    "UNION",
    "ALL",
    "EXCEPT",
    "INTERSECT",
    "JOIN",
    "EXPLAIN",
    "PLAN",
];

/// The text of a file or pipe. A comment needs a line feed to end, so lines that end with CR alone get one.
pub(super) fn decoded(bytes: Vec<u8>) -> std::io::Result<String> {
    let text = tako_types::text_of(bytes)?;
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

/// The first word in capitals, and the rest.
pub(super) fn first_word(text: &str) -> (String, &str) {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_alphanumeric() && !"_?".contains(c)).unwrap_or(text.len());
    (text[..end].to_ascii_uppercase(), text[end..].trim_start())
}

/// True if a statement seems to read. The server refuses it if it writes all the same.
pub(super) fn reads(sql: &str) -> bool {
    READING.contains(&first_word(sql).0.as_str())
}

/// True for a command that the shell carries out itself.
pub(super) fn is_command(text: &str) -> bool {
    let (word, _) = first_word(text);
    !BEGINNING.contains(&word.as_str())
        && COMMANDS.iter().any(|(name, _)| *name == canonical(&word))
}

fn has_sql(text: &str) -> bool {
    !is_command(text) || first_word(text).0 == "REDUCE"
}

/// True if SQL cannot end here.
fn is_unfinished(sql: &str) -> bool {
    let last = sql.split_whitespace().next_back().unwrap_or_default().to_ascii_uppercase();
    last.ends_with(',')
        || CONTINUING.contains(&last.as_str())
        || first_statement(sql, &|_| false).is_open
}

/// True if Enter begins another line. UPDATE and DELETE wait for a semicolon, because WHERE may still follow.
pub(super) fn needs_more(text: &str) -> bool {
    let Some(last) = commands(text).pop().filter(|last| has_sql(last)) else { return false };
    let may_harm = ["UPDATE", "DELETE", "WITH", "EXPLAIN"].contains(&first_word(last).0.as_str());
    let from_last = &text[last.as_ptr().addr() - text.as_ptr().addr()..];
    !first_statement(from_last, &|_| false).has_semicolon && (may_harm || is_unfinished(last))
}

/// The value of `PRAGMA foreign_keys = …`; `None` for any other statement.
pub(super) fn sets_foreign_keys(sql: &str) -> Option<bool> {
    let ("PRAGMA", rest) = (&*first_word(sql).0, first_word(sql).1) else { return None };
    let (name, rest) = first_word(rest);
    let value = rest.strip_prefix('=').filter(|_| name == "FOREIGN_KEYS")?;
    Some(!["OFF", "0", "FALSE", "NO"].contains(&first_word(unquoted(value.trim())).0.as_str()))
}

/// The commands of a text, without their semicolons.
pub(super) fn commands(text: &str) -> Vec<&str> {
    let has_semicolons = text.lines().any(|line| line.trim_end().ends_with(';'));
    let (mut all, mut rest) = (Vec::new(), skip_comments(text));
    while !rest.is_empty() {
        let ends_before = |at: usize| {
            let (sql, next) = rest.split_at(at);
            let last = sql.split_whitespace().next_back().unwrap_or_default().to_ascii_uppercase();
            let goes_on = last.ends_with(',') || CONTINUING.contains(&last.as_str());
            !goes_on
                && next.starts_with(char::is_alphabetic)
                && (is_command(next)
                    || (!has_semicolons && BEGINNING.contains(&first_word(next).0.as_str())))
        };
        let length = match has_sql(rest) {
            true => first_statement(rest, &ends_before).length,
            false => {
                first_statement(rest.split(['\n', '\r']).next().unwrap_or(rest), &|_| false).length
            }
        };
        all.push(rest[..length].trim().trim_end_matches(';').trim_end());
        rest = skip_comments(&rest[length..]);
    }
    all.retain(|command| !command.is_empty());
    all
}

/// Words between spaces. A word in quotes may have spaces.
pub(super) fn words(text: &str) -> Vec<String> {
    let (mut all, mut rest) = (Vec::new(), text.trim());
    while !rest.is_empty() {
        let plain = || {
            let (word, after) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
            (word.to_owned(), after)
        };
        let (word, after) = quoted_word(rest).unwrap_or_else(plain);
        all.push(word);
        rest = after.trim_start();
    }
    all
}

/// The word in quotes at the start of a text, and the rest. A doubled quote stands for itself.
fn quoted_word(text: &str) -> Option<(String, &str)> {
    let quote = text.chars().next().filter(|first| "\"'".contains(*first))?;
    let (mut parts, mut rest) = (Vec::new(), text);
    while let Some(inside) = rest.strip_prefix(quote) {
        let (part, after) = inside.split_once(quote)?;
        parts.push(part);
        rest = after;
    }
    Some((parts.join(&text[..1]), rest))
}

/// A text without the quotes around it.
pub(super) fn unquoted(text: &str) -> &str {
    ['"', '\'']
        .into_iter()
        .find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))
        .unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_end_with_a_semicolon_or_where_another_one_begins() {
        for (text, expected) in [
            (
                "connect A\r\n\r\nselect 1\r\nselect 2\r\nbye",
                &["connect A", "select 1", "select 2", "bye"][..],
            ),
            ("connect a; select 1;; -- note\n", &["connect a", "select 1"]),
            ("DELETE FROM t\nWHERE x = 1\nSELECT 1", &["DELETE FROM t\nWHERE x = 1", "SELECT 1"]),
            (
                "INSERT INTO t\nSELECT 1;\nSELECT a,\nformat FROM t;",
                &["INSERT INTO t\nSELECT 1", "SELECT a,\nformat FROM t"],
            ),
            (
                "select 'a\nquit' union\nselect (\nselect 1)",
                &["select 'a\nquit' union\nselect (\nselect 1)"],
            ),
            ("connect matching ^a[(']\nshow tables", &["connect matching ^a[(']", "show tables"]),
        ] {
            assert_eq!(commands(text), expected, "{text}");
        }
    }

    #[test]
    fn enter_runs_a_complete_statement_but_no_delete_without_a_semicolon() {
        let trigger = "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1;";
        for text in [
            "DELETE FROM t",
            "DELETE FROM t -- old;",
            "EXPLAIN QUERY PLAN",
            "select (1,",
            "select 'a;",
            "select * from",
            trigger,
        ] {
            assert!(needs_more(text), "{text}");
        }
        for text in ["", "DELETE FROM t;", "select ''", "connect it's", &format!("{trigger} END;")]
        {
            assert!(!needs_more(text), "{text}");
        }
    }

    #[test]
    fn a_comment_ends_with_a_carriage_return_alone() {
        assert_eq!(commands(&decoded(b"-- note\rselect 1\r".into()).expect("text")), ["select 1"]);
    }

    #[test]
    fn ids_keep_their_capitals_and_quoted_spaces() {
        assert_eq!(words(" Shop 'a ''b'  it's \"c'\""), ["Shop", "a 'b", "it's", "c'"]);
    }
}
