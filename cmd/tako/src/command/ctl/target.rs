//! The running cluster that a revert or the restore of a database writes to.

use std::{env, path::PathBuf};

use clap::{ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};

use super::{
    hint::{coordinator_options, option, url_option},
    servers::AtUrl,
    source::{Source, StoreArgs},
};
use crate::{
    command::coordinators::{CoordinatorsArgs, ToAskArgs},
    given::URL,
    security::AskArgs,
};

/// Tells whether a flag, a variable or the default gave `--coordinator`. It adds no option.
#[derive(Debug)]
pub(super) struct CoordinatorOrigin(Option<ValueSource>);

impl FromArgMatches for CoordinatorOrigin {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.value_source("coordinator")))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

impl Args for CoordinatorOrigin {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// The way to the cluster.
pub(super) struct Target {
    pub(super) server: AtUrl,
    /// True if the command line has `--url` or `--coordinator`.
    pub(super) is_explicit: bool,
    /// The options that lead `tako ctl revert` to the same store and cluster.
    pub(super) undo_options: String,
}

impl Target {
    /// Takes the first of `--url`, `--coordinator`, the coordinators of `--config`, `TAKO_COORDINATOR` and `TAKO_URL`.
    pub(super) fn new(
        args: &StoreArgs,
        source: &Source,
        mut url: Option<String>,
        token_file: Option<PathBuf>,
    ) -> Self {
        let is_explicit = url.is_some() || args.origin.0 == Some(ValueSource::CommandLine);
        let file = source.file.iter().filter(|_| args.config.is_some());
        let of_file: Vec<_> =
            file.flat_map(|file| file.coordinators.values().map(ToString::to_string)).collect();
        // Otherwise the default coordinator has named the store, so it is the right one.
        let has_store = args.store.is_some() || args.config.is_some();
        let mut named = args.named.clone();
        if !is_explicit && !of_file.is_empty() {
            named = ToAskArgs { coordinator: of_file };
        } else if !is_explicit && has_store && args.origin.0 == Some(ValueSource::DefaultValue) {
            url = env::var(URL).ok().filter(|it| !it.trim().is_empty());
        }
        let undo_options = [
            option("store", args.store.as_ref()),
            option("config", args.config.as_ref()),
            coordinator_options(&named, &args.tls),
            url_option(url.as_deref()),
            option("token-file", token_file.as_ref()),
        ];
        let ask = AskArgs { tls: args.tls.clone(), token_file };
        let server = AtUrl::new(url, CoordinatorsArgs::new(named, ask));
        Self { server, is_explicit, undo_options: undo_options.concat() }
    }
}
