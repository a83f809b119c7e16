//! The shell in a terminal: prompt, history and completion.

use std::{cell::OnceCell, time::Duration};

use rustyline::{
    CompletionType, Config, Context, Editor, Helper,
    completion::{Completer, FilenameCompleter},
    error::ReadlineError,
    highlight::Highlighter,
    hint::Hinter,
    history::FileHistory,
    validate::{ValidationContext, ValidationResult, Validator},
};
use tako_shell::{COMMANDS, first_word, needs_more};

use super::{
    printable_lines,
    render::printable,
    server::{Connected, ShellServer, document},
    shell::{Shell, TABLES},
};
use crate::{failure::Failure, old_names::TROUGH_SHELL};

const HISTORY_LINES: usize = 10_000;
/// Most ids that a completion offers.
const OFFERED_MAX: u32 = 1_000;
/// Longest wait for the names of tables and columns.
const NAMES_TIME: Duration = Duration::from_secs(3);
const STATEMENTS: &str =
    "INSERT UPDATE DELETE CREATE DROP ALTER WITH EXPLAIN PRAGMA COMMIT ROLLBACK EXIT BYE";
const KEYWORDS: &str =
    "SELECT FROM WHERE GROUP ORDER BY HAVING LIMIT JOIN DISTINCT INTO VALUES SET TABLE INDEX";

/// Reads and runs commands until the user ends the shell.
pub(super) fn run(shell: &mut Shell<'_>, server: &ShellServer) -> Result<(), Failure> {
    let failed =
        |error: ReadlineError| Failure::unavailable(format!("cannot use the terminal: {error}"));
    let is_trough = std::env::args_os()
        .next()
        .is_some_and(|it| std::path::Path::new(&it).ends_with(TROUGH_SHELL));
    let name = if is_trough { "trough" } else { "tako" };
    let config = Config::builder().completion_type(CompletionType::List).auto_add_history(true);
    let config = config.max_history_size(HISTORY_LINES).map_err(failed)?.build();
    let mut editor = Editor::<Assistant<'_>, FileHistory>::with_config(config).map_err(failed)?;
    let history = std::env::home_dir().unwrap_or_default().join(format!(".{name}_history"));
    // The shell works without its history, so errors of that file are ignored.
    let _ = editor.load_history(&history);
    println!("HELP lists the commands, Tab completes, Ctrl-D ends the shell.");
    while !shell.has_ended {
        let segment = shell.connected.ids().first().cloned();
        editor.set_helper(Some(Assistant { server, segment, names: OnceCell::new() }));
        let text = match editor.readline(&shell.prompt(name)) {
            Ok(text) => text,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(failed(error)),
        };
        let _ = editor.append_history(&history);
        server.forget_interrupts();
        if let Err(error) = shell.run_text(&text) {
            eprintln!("error: {}", printable_lines(&error));
        }
    }
    shell.check_end()
}

/// Completes and checks one input.
struct Assistant<'a> {
    server: &'a ShellServer,
    /// The segment whose tables and columns are offered.
    segment: Option<String>,
    names: OnceCell<Vec<String>>,
}

impl Assistant<'_> {
    /// Names of tables and columns; none if the server does not tell them.
    fn names(&self) -> &[String] {
        self.names.get_or_init(|| {
            let sql = format!("SELECT name {TABLES} UNION SELECT c.name FROM (SELECT name {TABLES}) t, pragma_table_info(t.name) c");
            let segment = Connected::Named(self.segment.iter().cloned().collect());
            let mut names = Vec::new();
            let _ = self.server.lines(self.server.query(&segment, "", &sql, None).timeout(NAMES_TIME), &mut |line| {
                names.extend(document(line)?[0].as_str().map(printable));
                Ok(true)
            });
            names
        })
    }
}

/// A name as it must be typed: in quotes, unless all its characters are plain.
fn typed(name: &str, is_plain: fn(char) -> bool) -> String {
    if name.chars().all(is_plain) {
        name.to_owned()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}

impl Completer for Assistant<'_> {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let (command, _) = first_word(&line[..at]);
        let takes_ids = matches!(command.as_str(), "CONNECT" | "RELEASE" | "SHRED");
        let is_plain: fn(char) -> bool =
            if takes_ids { |c| !c.is_whitespace() } else { |c| c.is_alphanumeric() || c == '_' };
        let start = line[..at].trim_end_matches(is_plain).len();
        let (begun, place) = (&line[start..at], line[..start].split_whitespace().count());
        let commands = COMMANDS.map(|(name, _)| name).join(" ");
        let ids = || self.server.segments_where(begun, OFFERED_MAX, &|_| true).unwrap_or_default();
        let (keywords, names) = match (command.as_str(), place) {
            (_, 0) => (format!("{commands} {STATEMENTS}"), Vec::new()),
            ("INFILE" | "EXPORT" | "REGISTER", _) => {
                let (start, paths) = FilenameCompleter::new().complete_path(line, at)?;
                return Ok((start, paths.into_iter().map(|path| path.replacement).collect()));
            }
            ("HELP", _) => (commands, Vec::new()),
            ("FORMAT", _) => ("TABLE PRETTY RAW JSON CSV".into(), Vec::new()),
            ("SHOW", 1) => {
                ("TABLES CREATE CONNECTIONS DATABASES SCHEMAS SCHEMA".into(), Vec::new())
            }
            ("SHOW", 2) => ("TABLE ALL MATCHING".into(), Vec::new()),
            ("SHRED", 1) => ("DATABASE".into(), Vec::new()),
            ("CONNECT", 1) => ("MATCHING".into(), ids()),
            _ if takes_ids => (String::new(), ids()),
            ("REDUCE", _) => {
                (KEYWORDS.into(), [self.names(), &["results".into(), "segment".into()]].concat())
            }
            _ => (KEYWORDS.into(), self.names().to_vec()),
        };
        let keywords =
            if begun.starts_with(char::is_lowercase) { keywords.to_lowercase() } else { keywords };
        let all = keywords.split_whitespace().chain(names.iter().map(String::as_str));
        let fitting = all.filter(|word| word.to_lowercase().starts_with(&begun.to_lowercase()));
        Ok((start, fitting.map(|word| typed(word, is_plain)).collect()))
    }
}

impl Validator for Assistant<'_> {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(if needs_more(context.input()) {
            ValidationResult::Incomplete
        } else {
            ValidationResult::Valid(None)
        })
    }
}

impl Hinter for Assistant<'_> {
    type Hint = String;
}

impl Highlighter for Assistant<'_> {}

impl Helper for Assistant<'_> {}
