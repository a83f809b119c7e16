//! `tako sql`, also started as `trough-shell`: a shell for SQL on one segment or thousands.
//!
//! ```text
//! terminal (editor.rs), -c or a pipe ─► tako-shell: commands ─► shell.rs ─► server.rs: HTTP
//!                                                                  └─► render.rs ─► screen.rs: terminal, pager
//! ```
//! This file owns the arguments, and chooses the source of commands. docs/guides/shell.md is the manual.

mod editor;
mod render;
mod screen;
mod server;
mod shell;

pub(super) use self::render::printable;

use std::{
    io::{self, IsTerminal as _, Read as _},
    process::ExitCode,
};

use clap::Args;

use self::{render::Style, server::ShellServer, shell::Shell};
use crate::{failure::Failure, security::AskArgs};

const AFTER_HELP: &str = "\
Examples:
  tako sql -w shop                                open a shell that may write the database shop
  tako sql shop -f csv -c 'SELECT * FROM books'
  tako sql -c 'CONNECT MATCHING ^shop' -c 'SELECT count(*) FROM books'

HELP in the shell lists its commands. With -c or a pipe, the first error ends the shell.";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct SqlArgs {
    /// Databases to connect to
    #[arg(value_name = "DATABASE")]
    segments: Vec<String>,
    /// HTTP address of a node or proxy
    #[arg(
        short,
        long,
        env = "TAKO_URL",
        default_value = "localhost:8080",
        alias = "rethinkdb-trough-db-url"
    )]
    url: String,
    /// Allow commands that write
    #[arg(short, long)]
    writable: bool,
    /// Schema of the databases that a write creates
    #[arg(short, long, default_value = "default")]
    schema: String,
    /// Run this command and end; repeat it for several
    #[arg(short, long)]
    command: Vec<String>,
    /// Format of the rows
    #[arg(short, long, value_enum, ignore_case = true, default_value_t = Style::Table)]
    format: Style,
    /// Print each request to standard error
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    ask: AskArgs,
}

/// Runs the shell. It blocks, and has a runtime of its own for requests.
pub(crate) fn run(args: &SqlArgs) -> Result<ExitCode, Failure> {
    run_commands(args).map_err(|error| Failure::new(error.kind(), printable_lines(&error)))
}

/// The text of an error for the terminal. It may quote the input.
fn printable_lines(error: &Failure) -> String {
    error.to_string().split('\n').map(printable).collect::<Vec<_>>().join("\n")
}

/// True if an argument looks like a statement rather than an id.
fn is_statement(text: &str) -> bool {
    const VERBS: &str =
        "SELECT WITH VALUES EXPLAIN PRAGMA INSERT REPLACE UPDATE DELETE CREATE DROP ALTER BEGIN";
    let verb = text.trim().split_once(char::is_whitespace).map_or("", |(verb, _)| verb);
    text.trim_end().ends_with(';') || VERBS.split(' ').any(|it| it.eq_ignore_ascii_case(verb))
}

fn run_commands(args: &SqlArgs) -> Result<ExitCode, Failure> {
    let is_interactive = args.command.is_empty() && io::stdin().is_terminal();
    // Each argument names a segment, but sqlite3 takes a statement after the first.
    let statement = args.segments.iter().find(|it| is_statement(it));
    if let Some(text) = statement.filter(|_| args.command.is_empty()) {
        return Err(Failure::invalid(format!(
            "`{text}` is taken for the id of a database; give a statement with -c, and such an id with CONNECT"
        )));
    }
    let server = ShellServer::new(args, is_interactive)?;
    let mut shell = Shell::new(&server, args, is_interactive);
    if is_interactive {
        editor::run(&mut shell, &server)?;
        return Ok(ExitCode::SUCCESS);
    }
    if args.command.is_empty() {
        let mut bytes = Vec::new();
        let text = io::stdin().read_to_end(&mut bytes).and_then(|_| tako_shell::decoded(bytes));
        let text =
            text.map_err(|error| Failure::invalid(format!("cannot read the commands: {error}")))?;
        if 1 < args.segments.len() && tako_shell::commands(&text).is_empty() {
            return Err(Failure::invalid(
                "there is nothing to run, because all arguments name databases; give a statement with -c, or a \
                 file on standard input",
            ));
        }
        shell.run_text(&text)?;
    }
    for command in &args.command {
        shell.run_text(command)?;
    }
    shell.check_end().map(|()| ExitCode::SUCCESS)
}
