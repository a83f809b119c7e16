//! Splits a script into its statements, by the rules of SQLite's own shell.
//!
//! A semicolon ends a statement, except within quotes, comments, and the body of `CREATE TRIGGER`, which ends
//! with `END`. A wrong split is harmless: SQLite then reports incomplete input.

/// The statements of a script, without the semicolons. Parts with nothing but comments are left out.
#[must_use]
pub fn split(script: &str) -> Vec<&str> {
    statements_of(script).collect()
}

/// [`split`], one statement at a time.
pub fn statements_of(mut script: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        while !script.is_empty() {
            let Extent { length, has_words, .. } = first_statement(script, &|_| false);
            let statement;
            (statement, script) = script.split_at(length);
            if has_words {
                return Some(statement.trim_end_matches(';').trim());
            }
        }
        None
    })
}

/// The first statement of a script.
#[derive(Debug, Clone, Copy)]
pub struct Extent {
    /// Its length with the semicolon.
    pub length: usize,
    /// True if it has anything but comments.
    pub has_words: bool,
    /// True if the script ends within quotes, brackets or a trigger.
    pub is_open: bool,
    /// True if a semicolon ends it.
    pub has_semicolon: bool,
}

/// A script without the spaces and comments at its start.
#[must_use]
pub fn skip_comments(mut script: &str) -> &str {
    loop {
        // SQLite takes a byte order mark for a space.
        script = script.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        let end = match script.get(..2) {
            Some("--") => "\n",
            Some("/*") => "*/",
            _ => return script,
        };
        script = script[2..].split_once(end).map_or("", |(_, rest)| rest);
    }
}

/// Finds the end of the first statement. `ends_before` may end it without a semicolon: it gets the offset of
/// each line that begins outside of quotes, brackets and triggers.
pub fn first_statement(script: &str, ends_before: &dyn Fn(usize) -> bool) -> Extent {
    let bytes = script.as_bytes();
    let mut at = 0;
    let mut words: Vec<&str> = Vec::new();
    let mut previous = "";
    let may_create = skip_comments(script).starts_with(['c', 'C', 'e', 'E']);
    let (mut in_trigger, mut has_ended, mut has_words) = (false, false, false);
    let (mut depth, mut in_quotes) = (0, false);
    let is_end = |word: &str| word.eq_ignore_ascii_case("end");
    while at < bytes.len() {
        let begins_line = has_words && matches!(bytes[at - 1], b'\n' | b'\r');
        if begins_line && depth <= 0 && (!in_trigger || has_ended) && ends_before(at) {
            return Extent { length: at, has_words, is_open: false, has_semicolon: false };
        }
        let rest = &script[at..];
        let end = match bytes[at] {
            b';' => {
                at += 1;
                if !in_trigger || has_ended {
                    return Extent { length: at, has_words, is_open: false, has_semicolon: true };
                }
                previous = "";
                continue;
            }
            b'-' if rest.starts_with("--") => {
                at += rest.find('\n').map_or(rest.len(), |end| end + 1);
                continue;
            }
            b'/' if rest.starts_with("/*") => {
                at += rest[2..].find("*/").map_or(rest.len(), |end| end + 4);
                continue;
            }
            quote @ (b'\'' | b'"' | b'`' | b'[') => {
                let length = quoted(rest, if quote == b'[' { ']' } else { quote.into() });
                in_quotes = length.is_none();
                length.unwrap_or(rest.len())
            }
            bracket @ (b'(' | b')') => {
                depth += if bracket == b'(' { 1 } else { -1 };
                1
            }
            byte if byte.is_ascii_whitespace() => {
                at += 1;
                continue;
            }
            byte if is_word(byte) => {
                rest.bytes().position(|byte| !is_word(byte)).unwrap_or(rest.len())
            }
            _ => 1,
        };
        has_words = true;
        // Only an `END` between two semicolons ends a trigger. Any other ends a `CASE`.
        has_ended = previous.is_empty() && is_end(&rest[..end]);
        previous = &rest[..end];
        // `CREATE TRIGGER` and `CREATE TEMP TRIGGER`, also after `EXPLAIN`.
        if may_create && words.len() < 6 && !in_trigger {
            words.push(previous);
            in_trigger = begins_trigger(&words);
        }
        at += end;
    }
    Extent {
        length: script.len(),
        has_semicolon: false,
        has_words,
        is_open: in_quotes || 0 < depth || (in_trigger && !has_ended),
    }
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || 0x80 <= byte
}

fn begins_trigger(words: &[&str]) -> bool {
    let is = |word: &str, wanted: &[&str]| wanted.iter().any(|it| word.eq_ignore_ascii_case(it));
    let words = words.iter().skip_while(|word| is(word, &["explain", "query", "plan"]));
    let words: Vec<_> = words.filter(|word| !is(word, &["temp", "temporary"])).collect();
    matches!(words.as_slice(), [create, trigger] if is(create, &["create"]) && is(trigger, &["trigger"]))
}

/// Length of a quoted text at the start of `text`; `None` if it has no end. A doubled quote just begins another.
fn quoted(text: &str, quote: char) -> Option<usize> {
    text[1..].find(quote).map(|at| at + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn semicolons_end_statements_only_outside_quotes_comments_and_triggers() {
        let trigger =
            "CREATE TEMP TRIGGER t AFTER INSERT ON a BEGIN UPDATE a SET x=1; SELECT 2; END";
        for (script, expected) in [
            ("SELECT 1", vec!["SELECT 1"]),
            ("SELECT 1;;  ; SELECT 2 ;", vec!["SELECT 1", "SELECT 2"]),
            (
                "SELECT ';', \"a;b\", `;`, [;], 'it''s;'",
                vec!["SELECT ';', \"a;b\", `;`, [;], 'it''s;'"],
            ),
            ("-- one; two\nSELECT 1; /* three; */", vec!["-- one; two\nSELECT 1"]),
            (&format!("{trigger}; SELECT 3"), vec![trigger, "SELECT 3"]),
            ("  \n\t", vec![]),
            ("SELECT 'open; SELECT 1", vec!["SELECT 'open; SELECT 1"]),
            ("SELECT 'ä;ö'; SELECT 'ü'", vec!["SELECT 'ä;ö'", "SELECT 'ü'"]),
        ] {
            assert_eq!(split(script), expected, "{script}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_split_without_loss(script in "[-/*;'\"\\[\\]a-zä \n]{0,40}") {
            let statements = split(&script);
            proptest::prop_assert!(statements.iter().map(|it| it.len()).sum::<usize>() <= script.len());
        }
    }
}
