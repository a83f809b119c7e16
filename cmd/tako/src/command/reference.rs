//! Keeps docs/reference/commands.md equal to the help texts. `TAKO_WRITE_DOCS=1 cargo test --workspace reference` writes the page.

use std::{collections::BTreeMap, fmt::Write as _};

use clap::{Arg, ArgAction, Command, CommandFactory as _};

use crate::arguments::Arguments;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/commands.md");
const INTRODUCTION: &str = "\
# Commands

Each command explains itself with `--help`, and its exit codes with `tako --help`. \
A variable in the table stands for an option that the command line does not give. \
The [guide](../guides/command-line.md) shows the commands for data, and the earlier spellings of options.
";

/// An option that at least this many commands have is described once, at the top. Conditions stay with their
/// commands, because readers look there for them.
const COMMON_FROM: usize = 4;

/// One line of text that is safe in a table's cell.
fn cell(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

fn row(arg: &Arg) -> String {
    let value = arg.get_value_names().unwrap_or_default().join(" ");
    let name = match (arg.get_long(), arg.get_action()) {
        (None, _) => value,
        (Some(long), ArgAction::SetTrue | ArgAction::Count) => format!("--{long}"),
        (Some(long), _) => format!("--{long} {value}"),
    };
    let mut text = cell(&arg.get_help().map(ToString::to_string).unwrap_or_default());
    let defaults: Vec<_> = arg.get_default_values().iter().map(|it| it.to_string_lossy()).collect();
    if defaults.iter().any(|it| !it.is_empty()) && !matches!(arg.get_action(), ArgAction::SetTrue) {
        let _ = write!(text, " [default: {}]", defaults.join(" "));
    }
    if let Some(variable) = arg.get_env() {
        let _ = write!(text, " [{}]", variable.to_string_lossy());
    }
    format!("| `{}` | {text} |\n", name.trim())
}

/// Rows of a command's own arguments.
fn rows(command: &Command) -> Vec<String> {
    let shown =
        |arg: &&Arg| !arg.is_hide_set() && !["help", "version"].contains(&arg.get_id().as_str());
    command.get_arguments().filter(shown).map(row).collect()
}

/// All commands below this one, with their paths.
fn all<'a>(command: &'a Command, path: &str, out: &mut Vec<(String, &'a Command)>) {
    for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
        let path = format!("{path} {}", sub.get_name());
        out.push((path.clone(), sub));
        all(sub, &path, out);
    }
}

fn table(out: &mut String, rows: impl Iterator<Item = String>) {
    let rows: String = rows.collect();
    if !rows.is_empty() {
        let _ = write!(out, "\n| argument | meaning |\n|---|---|\n{rows}");
    }
}

fn page() -> String {
    let root = Arguments::command();
    let mut commands = Vec::new();
    all(&root, "tako", &mut commands);
    let mut uses: BTreeMap<String, usize> = BTreeMap::new();
    for row in commands.iter().flat_map(|(_, command)| rows(command)) {
        *uses.entry(row).or_default() += 1;
    }
    let is_common = |row: &String| {
        COMMON_FROM <= uses[row] && row.starts_with("| `--") && !row.contains("`--if-match")
    };
    let mut page = INTRODUCTION.to_owned();
    page.push_str("\n## Options of many commands\n");
    table(&mut page, uses.keys().filter(|row| is_common(row)).cloned());
    for (path, command) in commands {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        let _ = write!(page, "\n## {path}\n{}.\n", cell(&about).trim_end_matches('.'));
        page.extend(crate::help::example(command).map(|line| format!("\n```sh\n{line}\n```\n")));
        table(&mut page, rows(command).into_iter().filter(|row| !is_common(row)));
    }
    page
}

#[test]
fn the_page_of_commands_is_what_the_program_says() {
    let page = page();
    if std::env::var_os("TAKO_WRITE_DOCS").is_some() {
        std::fs::write(PAGE, &page).expect("written");
    }
    let written = std::fs::read_to_string(PAGE).expect("docs/reference/commands.md");
    assert!(
        written == page,
        "docs/reference/commands.md is old: TAKO_WRITE_DOCS=1 cargo test --workspace reference"
    );
}
