//! The options and variables that the user gave, as opposed to defaults.
//!
//! Invariant: none of them is dropped silently. One that cannot act gets a warning (`unused.rs`), and two that name
//! different clusters are refused (`one_cluster.rs`). Contradictions of flags are refused by their declarations.

mod one_cluster;
mod unused;

use std::ffi::OsString;

use clap::{
    ArgMatches, Command, CommandFactory as _, FromArgMatches as _,
    error::{ContextKind, ContextValue},
    parser::ValueSource,
};

use crate::{arguments::Arguments, failure::Failure};

/// The variable that names a node or proxy.
pub(crate) const URL: &str = "TAKO_URL";

/// The parsed command line, with the source of each value.
pub(crate) struct Given {
    /// The subcommand, such as `ctl backup create`.
    path: String,
    command: Command,
    matches: ArgMatches,
}

/// Parses the command line. On an error or `--help`, it ends the process.
pub(crate) fn parse(words: &[OsString]) -> (Arguments, Given) {
    let parsed = Arguments::command().try_get_matches_from(words);
    let mut matches = parsed.unwrap_or_else(|error| suggest_ctl(error).exit());
    let mut given = Given::new(&matches);
    if given.has_flag("coordinator") && given.source("url") == Some(ValueSource::EnvVariable) {
        // The command line wins over a variable.
        matches = without_url_variable(Arguments::command()).get_matches_from(words);
        given = Given::new(&matches);
    }
    (Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()), given)
}

/// Lets the error for `tako status` suggest `tako ctl status`, and likewise for the other commands of `ctl`.
fn suggest_ctl(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
        && let Some(ctl) = Arguments::command().find_subcommand("ctl")
        && ctl.find_subcommand(word).is_some()
    {
        let tip = format!("did you mean 'tako ctl {word}'?").into();
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
    }
    error
}

fn without_url_variable(command: Command) -> Command {
    command
        .mut_args(|arg| if arg.get_id() == "url" { arg.env(None::<&str>) } else { arg })
        .mut_subcommands(without_url_variable)
}

impl Given {
    fn new(mut matches: &ArgMatches) -> Self {
        let (mut names, mut command) = (Vec::new(), Arguments::command());
        while let Some((name, inner)) = matches.subcommand() {
            command = command.find_subcommand(name).cloned().unwrap_or(command);
            names.push(name);
            matches = inner;
        }
        Self { path: names.join(" "), command, matches: matches.clone() }
    }

    /// Warns of all that has no effect.
    ///
    /// # Errors
    /// Fails if the command would work on another cluster than an option or variable names.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let variable = |name: &str| std::env::var(name).ok().filter(|it| !it.trim().is_empty());
        for warning in unused::warnings(self, &variable) {
            tracing::warn!("{warning}");
        }
        one_cluster::check(self, &variable)
    }

    /// True if the command has an argument with this id.
    fn takes(&self, id: &str) -> bool {
        self.command.get_arguments().any(|arg| arg.get_id() == id)
    }

    fn source(&self, id: &str) -> Option<ValueSource> {
        self.takes(id).then(|| self.matches.value_source(id))?
    }

    /// True if the argument is on the command line.
    fn has_flag(&self, id: &str) -> bool {
        self.source(id) == Some(ValueSource::CommandLine)
    }

    /// The values of an argument, from whichever source.
    fn values(&self, id: &str) -> Vec<String> {
        let raw = self.takes(id).then(|| self.matches.get_raw(id)).flatten();
        raw.into_iter().flatten().map(|value| value.to_string_lossy().into_owned()).collect()
    }

    fn value(&self, id: &str) -> Option<String> {
        self.values(id).into_iter().next().filter(|value| !value.trim().is_empty())
    }
}

/// Reads a variable of the environment; `None` if it is missing or empty.
type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;
