//! Hints, questions and progress on standard error.

use std::{
    fmt::Display,
    io::{self, IsTerminal as _, Write as _},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use clap::Args;
use tako_types::ErrorKind;

use crate::{
    error::{DataError, Result},
    text::counted,
};

/// True while the terminal's last line shows progress.
static SHOWS_PROGRESS: AtomicBool = AtomicBool::new(false);

/// Writes text in the place of the progress. Errors are ignored, because no work depends on this output.
fn show(text: &str) {
    let erase = if SHOWS_PROGRESS.swap(false, Relaxed) { "\r\x1b[K" } else { "" };
    let _ = write!(io::stderr(), "{erase}{text}");
}

pub(crate) fn note(text: impl Display) {
    show(&format!("{text}\n"));
}

/// The guards of a command that deletes.
#[derive(Debug, Args)]
pub(crate) struct GuardArgs {
    /// List what would be deleted, and delete nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask, even at a terminal
    #[arg(short, long)]
    yes: bool,
}

impl GuardArgs {
    /// True if a person is there to answer a question.
    pub(crate) fn asks(&self) -> bool {
        !self.yes && io::stdin().is_terminal()
    }
}

/// Fails unless the person agrees.
pub(crate) fn confirm(question: &str) -> Result<()> {
    show(&format!("{question} [y/N] "));
    let mut answer = String::new();
    let _ = io::stdin().read_line(&mut answer);
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        // This kind has the exit code of a negative answer.
        _ => Err(DataError::new(ErrorKind::Internal, "nothing was deleted")),
    }
}

/// The progress of long work: one changing line at a terminal, and elsewhere a line every ten seconds.
pub(crate) struct Progress {
    verb: &'static str,
    total: Option<u64>,
    is_terminal: bool,
    shown_at: Instant,
}

impl Progress {
    pub(crate) fn new(verb: &'static str, total: Option<u64>) -> Self {
        Self { verb, total, is_terminal: io::stderr().is_terminal(), shown_at: Instant::now() }
    }

    pub(crate) fn reach(&mut self, values: u64) {
        let interval = Duration::from_millis(if self.is_terminal { 250 } else { 10_000 });
        if self.shown_at.elapsed() < interval {
            return;
        }
        self.shown_at = Instant::now();
        let share = self.total.map(|all| format!(" of {all} ({}%)", 100 * values / all.max(1)));
        let (values, end) = (counted(values, "value"), if self.is_terminal { "" } else { "\n" });
        show(&format!("{}: {values}{}{end}", self.verb, share.unwrap_or_default()));
        SHOWS_PROGRESS.store(self.is_terminal, Relaxed);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        show("");
    }
}
