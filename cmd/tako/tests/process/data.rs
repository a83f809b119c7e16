//! The commands for data, run by a user in a folder against a cluster.

mod databases;
mod interruptions;
mod transfer;
mod values;

use std::{
    fs,
    io::Write as _,
    path::PathBuf,
    process::{Command, Stdio},
};

use serde_json::Value;
use tempfile::TempDir;

use crate::support::Cluster;

/// A working folder, and the variables that name a cluster.
struct User {
    folder: TempDir,
    url: String,
    coordinator: String,
}

impl User {
    fn of(cluster: &Cluster) -> Self {
        let [url, coordinator] =
            [cluster.proxy, cluster.coordinator].map(|port| format!("127.0.0.1:{port}"));
        Self { folder: TempDir::new().expect("a folder"), url, coordinator }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).expect(name);
    }

    /// A line of a shell, in which `tako` is the program under test.
    fn command(&self, line: &str) -> Command {
        let programs = env!("CARGO_BIN_EXE_tako").trim_end_matches("tako");
        let mut command = Command::new("bash");
        command.args(["-e", "-o", "pipefail", "-c", line]).current_dir(&self.folder);
        command.env("PATH", format!("{programs}:{}", std::env::var("PATH").expect("set")));
        command.env("TAKO_URL", &self.url).env("TAKO_COORDINATOR", &self.coordinator);
        command.stdin(Stdio::null());
        command
    }

    /// Runs a line that must end with this code, and returns standard output and standard error.
    fn run(&self, line: &str, code: i32) -> [String; 2] {
        let done = self.command(line).output().expect("it runs");
        let said = [done.stdout, done.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
        assert_eq!(done.status.code(), Some(code), "{line}\n{said:?}");
        said
    }

    fn must(&self, line: &str) -> String {
        let [output, _] = self.run(line, 0);
        output
    }

    fn json(&self, line: &str) -> Value {
        self.must(&format!("{line} --format json")).parse().expect(line)
    }

    fn fails(&self, line: &str, code: i32, cause: &str) {
        let [_, errors] = self.run(line, code);
        assert!(errors.contains(cause), "{line}\n{errors}");
    }

    /// Runs a line at a terminal, types an answer, and returns the screen.
    fn at_terminal(&self, line: &str, answer: &str) -> String {
        let mut command = self.command(&format!("script -qc '{line}' /dev/null"));
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
        let mut keyboard = child.stdin.take().expect("a pipe");
        keyboard.write_all(answer.as_bytes()).expect("typed");
        String::from_utf8_lossy(&child.wait_with_output().expect("it ends").stdout).into_owned()
    }

    /// Runs the command that a text suggests for an undo. It must name the cluster that the variables named.
    fn undo(&self, said: &str) {
        let hint = said.lines().find(|line| line.contains("to undo this")).expect(said);
        assert!(hint.contains("--url") || hint.contains("--coordinator"), "{hint}");
        let command = &hint[hint.find("tako ").expect(hint)..];
        self.must(&format!("unset TAKO_URL TAKO_COORDINATOR; {command}"));
    }
}
