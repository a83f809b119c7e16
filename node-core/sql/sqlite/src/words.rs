//! Reads and writes the words of SQL: names, quoted texts and signs.

use std::ops::Range;

use crate::skip_comments;

/// The names, quoted texts and signs of a statement, without its comments.
pub(crate) fn words(mut sql: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        sql = skip_comments(sql);
        let is_letter =
            |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '$') || !c.is_ascii();
        let length = match sql.chars().next()? {
            '[' => sql.find(']').map(|at| at + 1),
            quote @ ('\'' | '"' | '`') => quoted(sql, quote),
            first if is_letter(first) => sql.find(|c| !is_letter(c)),
            _ => Some(1),
        };
        let word;
        (word, sql) = sql.split_at(length.unwrap_or(sql.len()));
        Some(word)
    })
}

/// Length of the quoted text at the start, in which a doubled quote stands for one; `None` if it has no end.
fn quoted(sql: &str, quote: char) -> Option<usize> {
    let mut end = 0;
    while sql[end..].starts_with(quote) {
        end += sql[end + 1..].find(quote)? + 2;
    }
    Some(end)
}

/// The name or text that a word stands for.
pub(crate) fn name_of(word: &str) -> String {
    let inside = || word.get(1..word.len() - 1).unwrap_or_default();
    match word.get(..1) {
        Some("[") => inside().to_owned(),
        Some(quote @ ("'" | "\"" | "`")) => inside().replace(&quote.repeat(2), quote),
        _ => word.to_owned(),
    }
}

/// A name as a word of SQL.
pub(crate) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The place of one of the [`words`] in its statement.
pub(crate) fn place_in(sql: &str, word: &str) -> Range<usize> {
    let start = word.as_ptr().addr() - sql.as_ptr().addr();
    start..start + word.len()
}

/// The rest of a statement, which a parser takes word by word.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a str);

impl<'a> Reader<'a> {
    pub(crate) fn word(&mut self) -> Option<&'a str> {
        let word = words(self.0).next()?;
        self.0 = &self.0[place_in(self.0, word).end..];
        Some(word)
    }

    /// Takes these words if all of them come next, and otherwise none.
    pub(crate) fn take(&mut self, wanted: &[&str]) -> Option<()> {
        let mut ahead = *self;
        let are_next =
            wanted.iter().all(|it| ahead.word().is_some_and(|word| word.eq_ignore_ascii_case(it)));
        are_next.then(|| *self = ahead)
    }

    /// Takes a name, and returns it after that of its database, which is `main` if none is given.
    pub(crate) fn qualified_name(&mut self) -> Option<(String, String)> {
        let first = name_of(self.word()?);
        Some(match self.take(&["."]) {
            Some(()) => (first, name_of(self.word()?)),
            None => ("main".to_owned(), first),
        })
    }

    /// Takes an item of a list, up to the next comma, closing bracket or semicolon outside of brackets. Returns it
    /// without the comments around it.
    pub(crate) fn item(&mut self) -> &'a str {
        let (text, mut end, mut depth) = (skip_comments(self.0), 0, 0);
        for word in words(text) {
            match word {
                "," | ")" | ";" if depth == 0 => break,
                "(" => depth += 1,
                ")" => depth -= 1,
                _ => {}
            }
            end = place_in(text, word).end;
        }
        self.0 = &text[end..];
        &text[..end]
    }

    pub(crate) fn is_at_end(self) -> bool {
        words(self.0).all(|word| word == ";")
    }
}
