//! The program does what the manual's tutorial and guides show.

use std::{path::Path, process::Command};

/// Types the commands of each page under `docs/`, with a new cluster for each, and reports all
/// pages whose output differs. `tests/manual/README.md` says how a page is read.
fn follow(pages: &[&str]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut failures = Vec::new();
    for page in pages {
        let run = Command::new(root.join("tests/manual/tutorial"))
            .arg(env!("CARGO_BIN_EXE_tako"))
            .arg(root.join("docs").join(page))
            .output()
            .expect("python3 runs the script");
        if !run.status.success() {
            failures.push(format!("{page}:\n{}", String::from_utf8_lossy(&run.stderr)));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
#[ignore = "needs Python and curl"]
fn each_command_of_the_tutorial_prints_what_the_page_shows() {
    follow(&["start/tutorial.md"]);
}

#[test]
#[ignore = "needs Python, curl and jq"]
fn the_examples_for_values_print_what_the_pages_show() {
    follow(&[
        "guides/http.md",
        "guides/changes.md",
        "guides/command-line.md",
        "guides/memcached.md",
        "reference/http.md",
    ]);
}

#[test]
#[ignore = "needs Python and curl"]
fn the_examples_for_databases_print_what_the_pages_show() {
    follow(&[
        "guides/sql.md",
        "guides/shell.md",
        "guides/import.md",
        "guides/customers.md",
        "guides/from-turso.md",
        "guides/files.md",
        "reference/sql.md",
    ]);
}

#[test]
#[ignore = "needs Python and curl"]
fn the_examples_of_undo_and_backups_print_what_the_pages_show() {
    follow(&["guides/undo.md", "operating/backups.md"]);
}
