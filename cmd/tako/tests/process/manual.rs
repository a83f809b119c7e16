//! The program does what the manual's tutorial shows.

use std::{path::Path, process::Command};

#[test]
#[ignore = "needs Python and curl"]
fn each_command_of_the_tutorial_prints_what_the_page_shows() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/manual/tutorial");
    let run = Command::new(script).arg(env!("CARGO_BIN_EXE_tako")).output();
    let run = run.expect("python3 runs the script");
    let (out, err) = (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    assert!(run.status.success(), "{out}{err}");
}
