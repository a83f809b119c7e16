//! `tako db rm`: deletes or purges databases.

use clap::Args;
use serde_json::json;
use tako_types::ErrorKind;

use super::{NO_DATABASE, OTHER_VERSION, name, past::undo_of_last, path_of};
use crate::{
    error::{DataError, Result},
    listing::{self, DATABASES, DELETED_DATABASES, Listing},
    output::{Format, List},
    server::{CommonArgs, Method, Server},
    terminal::{GuardArgs, confirm, note},
    text::counted,
};

/// Names that the question shows.
const SHOWN_MAX: usize = 5;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako db rm shop-test
  tako db rm --prefix test- --dry-run             list what it would delete
  tako db rm customer-17 --purge                  erase it with its history, for good

At a terminal, it asks first. It prints the command that undoes it.

Exit code 3: a named database does not exist, and the others are deleted.")]
pub(super) struct RmArgs {
    /// The databases
    #[arg(value_name = "DATABASE", value_parser = name, required_unless_present = "prefix")]
    names: Vec<String>,
    /// Delete all databases whose names begin with this
    #[arg(long, value_parser = name, conflicts_with_all = ["names", "if_match"])]
    prefix: Option<String>,
    /// Erase the history too, also of databases that are deleted already. This cannot be undone
    #[arg(long)]
    purge: bool,
    /// Fail unless it has this version
    #[arg(long, value_name = "VERSION", conflicts_with = "dry_run")]
    if_match: Option<String>,
    #[command(flatten)]
    guard: GuardArgs,
    #[command(flatten)]
    common: CommonArgs,
}

impl RmArgs {
    pub(super) fn run(&self) -> Result<()> {
        if self.if_match.is_some() && 1 < self.names.len() {
            return Err(DataError::invalid("a version belongs to one database; give one name"));
        }
        let server = Server::new(&self.common)?;
        let names = self.select(&server)?;
        if names.is_empty() {
            note("no database matches");
        } else if self.guard.asks() && !self.guard.dry_run {
            confirm(&self.question(&server, &names))?;
        }
        if self.purge && self.common.format == Format::Text {
            note("a purge leaves backups, and files that other programs have put into the bucket");
        }
        let (mut list, mut printed, mut missing) = (List::new(self.common.format), Ok(()), 0);
        for name in &names {
            match self.delete(&server, name) {
                // The work goes on if the reader of the output has left.
                Ok((text, json)) => printed = printed.and(list.add(&text, || json)),
                Err(error) if error.status == Some(404) => {
                    note(format!("{name}: {NO_DATABASE}"));
                    missing += 1;
                }
                Err(error) => return Err(error.if_status(412, OTHER_VERSION).about(name)),
            }
        }
        printed = printed.and(list.end());
        let text = format!("{} did not exist", counted(missing, "database"));
        if 0 < missing { Err(DataError::new(ErrorKind::NotFound, text)) } else { printed }
    }

    /// The listings in which the command finds something to delete.
    fn routes(&self) -> &[&str] {
        if self.purge { &[DATABASES, DELETED_DATABASES] } else { &[DATABASES] }
    }

    /// The names are fixed before the question, so that no other database is deleted.
    fn select(&self, server: &Server) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for route in self.routes() {
            if let Some(prefix) = &self.prefix {
                Listing::new(server, route, prefix.as_bytes()).each(|name, _| {
                    names.push(String::from_utf8_lossy(name).into_owned());
                    Ok(())
                })?;
            }
            for name in &self.names {
                if !self.guard.dry_run || listing::find(server, route, name.as_bytes())?.is_some() {
                    names.push(name.clone());
                }
            }
        }
        names.sort();
        names.dedup();
        Ok(names)
    }

    fn question(&self, server: &Server, names: &[String]) -> String {
        let first = names[..names.len().min(SHOWN_MAX)].join(", ");
        let more = if SHOWN_MAX < names.len() { ", …" } else { "" };
        let count = counted(names.len() as u64, "database");
        let what = format!("{count} ({first}{more}) at {}", server.url);
        match self.purge {
            true => format!("Erase {what} with all history? This cannot be undone."),
            false => format!("Delete {what}?"),
        }
    }

    /// Deletes one database, and returns the result as text and as JSON.
    fn delete(&self, server: &Server, name: &str) -> Result<(String, serde_json::Value)> {
        if self.guard.dry_run {
            return Ok((name.to_owned(), json!({ "database": name })));
        }
        let path = path_of(name, &[("purge", self.purge.then_some("true"))]);
        let request = server.request(Method::DELETE, &path).if_match(self.if_match.as_deref());
        request.slow().send_once()?.version()?;
        let (verb, undo) = match self.purge {
            true => ("purged", None),
            false => ("deleted", undo_of_last(server, &self.common, name, "delete", None)),
        };
        Ok((
            format!("{verb} {name}"),
            json!({ "database": name, "purged": self.purge, "undo": undo }),
        ))
    }
}
