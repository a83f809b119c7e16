//! `tako db history`, `branch` and `restore`, and the commands that undo a change of a database.

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{NO_DATABASE, OTHER_VERSION, name, path_of};
use crate::{
    error::Result,
    output::Format,
    server::{CommonArgs, Method, Server},
    terminal::note,
    text::{exact_time, quoted, shown, size},
};

#[derive(Deserialize, Serialize)]
struct History {
    earliest: String,
    /// Release 0.2.0 does not tell it.
    bytes: Option<u64>,
    /// The newest comes first.
    points: Vec<Point>,
    marks: Vec<Mark>,
    next: Option<String>,
}

#[derive(Deserialize, Serialize)]
struct Point {
    time: String,
    timestamp: u64,
    cause: String,
}

#[derive(Deserialize, Serialize)]
struct Mark {
    time: String,
    timestamp: u64,
    name: String,
}

fn history(server: &Server, name: &str, limit: u16, before: Option<&str>) -> Result<History> {
    let limit = limit.to_string();
    let options = [("history", Some("true")), ("limit", Some(&*limit)), ("before", before)];
    server.document(&path_of(name, &options))
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako db history shop
  tako db history shop --before -1h --limit 10

The newest comes first. Each time and each mark works as --at of download, branch and restore.")]
pub(super) struct HistoryArgs {
    /// The database, which may be deleted
    #[arg(value_parser = name)]
    database: String,
    /// List only changes before this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    before: Option<String>,
    /// List at most N changes
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    limit: u16,
    #[command(flatten)]
    common: CommonArgs,
}

impl HistoryArgs {
    pub(super) fn run(&self) -> Result<()> {
        let (server, name) = (Server::new(&self.common)?, &self.database);
        let history = history(&server, name, self.limit, self.before.as_deref());
        let history = history.map_err(|error| error.if_status(404, NO_DATABASE).about(name))?;
        let points = history.points.iter().map(|it| format!("{}  {}", it.time, it.cause));
        let marks = history.marks.iter().map(|it| format!("{}  mark {}", it.time, it.name));
        let mut lines: Vec<String> = points.chain(marks).map(shown).collect();
        lines.sort();
        lines.reverse();
        self.common.format.print(&lines.join("\n"), &json!(history))?;
        if self.common.format == Format::Text {
            let History { earliest, bytes, next, .. } = history;
            let more = next.map(|it| format!("; for more, add --before {it}")).unwrap_or_default();
            let room = bytes.map(|it| format!(", in {}", size(it))).unwrap_or_default();
            note(shown(format!("changes since {earliest} are kept{room}{more}")));
        }
        Ok(())
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako db branch shop shop-test
  tako db branch shop shop-before --at -1h

The copy shares nothing with its source. Exit code 4: the new name is taken.")]
pub(super) struct BranchArgs {
    /// The database to copy
    #[arg(value_parser = name)]
    database: String,
    /// Name of the copy
    #[arg(value_parser = name)]
    new: String,
    /// Take the content of this time: -10m, 2026-11-21T17:00:00Z, or a mark
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

impl BranchArgs {
    pub(super) fn run(&self) -> Result<()> {
        let Self { database, new, at, common } = self;
        let server = Server::new(common)?;
        let path = path_of(new, &[("from", Some(database)), ("at", at.as_deref())]);
        let sent = server.request(Method::PUT, &path).slow().send_once().map_err(|error| {
            let error = if at.is_none() { error.if_status(404, NO_DATABASE) } else { error };
            error.about(format!("cannot copy {database} to {new}"))
        });
        let json = json!({ "database": new, "from": database, "version": sent?.version()?.0 });
        common.format.print(&format!("copied {database} to {new}"), &json)
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tako db restore shop --at -10m
  tako db restore shop --at 2026-11-21T17:00:00Z

Nothing is lost: it prints the command that undoes it. Exit code 3: the history has no such time.")]
pub(super) struct RestoreArgs {
    /// The database, which may be deleted
    #[arg(value_parser = name)]
    database: String,
    /// Take the content of this time: -10m, 2026-11-21T17:00:00Z, or a mark
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: String,
    /// Fail unless it has this version
    #[arg(long, value_name = "VERSION")]
    if_match: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

impl RestoreArgs {
    pub(super) fn run(&self) -> Result<()> {
        let (server, name) = (Server::new(&self.common)?, &self.database);
        let path = path_of(name, &[("restore", Some("true")), ("at", Some(&self.at))]);
        let request = server.request(Method::POST, &path).if_match(self.if_match.as_deref());
        let sent = request.slow().send_once();
        let answer = sent.map_err(|error| error.if_status(412, OTHER_VERSION).about(name))?;
        let (version, _) = answer.version()?;
        let restored: serde_json::Value = answer.json().unwrap_or_default();
        let undo = undo_of_last(&server, &self.common, name, "restore", restored["time"].as_str());
        let json = json!({ "database": name, "version": version, "undo": undo });
        self.common.format.print(&format!("restored {name} to {}", shown(&self.at)), &json)
    }
}

/// The command that undoes the newest change with this cause and time, if the history allows it. People get it as a hint.
pub(super) fn undo_of_last(
    server: &Server,
    common: &CommonArgs,
    name: &str,
    cause: &str,
    time: Option<&str>,
) -> Option<String> {
    let undo =
        history(server, name, 100, None).ok().and_then(|History { points, next, .. }| {
            let at = points.iter().position(|point| {
                point.cause == cause && time.is_none_or(|time| time == point.time)
            })?;
            let command = match points.get(at + 1).is_some_and(|before| before.cause != "delete") {
                true => {
                    format!("restore --at {}", exact_time(points[at].timestamp.saturating_sub(1)))
                }
                false if cause == "delete" || next.is_some() => return None,
                false => "rm".to_owned(),
            };
            let end = if name.starts_with('-') { " --" } else { "" };
            Some(format!("tako db {command}{}{end} {}", common.repeated(), quoted(name)))
        });
    match &undo {
        _ if common.format == Format::Json => {}
        Some(command) => note(format!("to undo this: {command}")),
        None => note(format!("no history of {name} can be read, so an undo may need a backup")),
    }
    undo
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_history_of_release_0_2_0_is_read() {
        let answer = r#"{"earliest":"2026-11-20T17:02:00Z","marks":[],"next":null,"points":[]}"#;
        assert_eq!(serde_json::from_str::<super::History>(answer).expect("read").bytes, None);
    }
}
