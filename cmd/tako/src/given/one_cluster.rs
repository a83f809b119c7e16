//! Refuses a command if its URL and its coordinator belong to different clusters.
//!
//! Most commands use only one of the two. The user may have named the other one, and mean that cluster.

use std::{path::PathBuf, time::Duration};

use clap::{Subcommand as _, parser::ValueSource};
use tako_data::DataCommand;

use super::{Given, URL, Variables};
use crate::{
    arguments::host_and_port,
    command::coordinators::{COORDINATOR, Coordinators, CoordinatorsArgs, ToAskArgs},
    failure::Failure,
    http::{Http, Method, StatusCode},
    security::{AskArgs, TlsArgs},
};

const DEADLINE: Duration = Duration::from_secs(3);
/// Commands that need no coordinator if they have a URL.
const AT_URL: [&str; 7] = ["get", "put", "delete", "replay", "ls", "watch", "files"];

/// Two addresses that must belong to one cluster.
struct Named {
    url: String,
    coordinators: Vec<String>,
}

/// The addresses to compare; `None` if the command uses the one that the user named most directly.
fn named(given: &Given, variable: Variables<'_>) -> Option<Named> {
    let mut path = given.path.split(' ');
    let (group, name) = (path.next()?, path.next().unwrap_or_default());
    let coordinators = given.values("coordinator");
    match group {
        _ if matches!(group, "sql" | "schema" | "bench") || DataCommand::has_subcommand(group) => {
            let id = if group == "bench" { "urls" } else { "url" };
            let listed = variable(COORDINATOR)?;
            let coordinators = listed.split(',').filter_map(|it| host_and_port(it).ok()).collect();
            let is_default = given.source(id) == Some(ValueSource::DefaultValue);
            (is_default && !given.has_flag("rpc"))
                .then_some(Named { url: given.value(id)?, coordinators })
        }
        "ctl" if AT_URL.contains(&name) => given
            .has_flag("coordinator")
            .then_some(Named { url: given.value("url")?, coordinators }),
        // It asks the server for its coordinators.
        "ctl" if name == "revert" && given.has_flag("url") && !given.has_flag("coordinator") => {
            None
        }
        "ctl" | "migrate" | "autoscale"
            if !given.has_flag("store") && !given.has_flag("config") =>
        {
            let url = match given.has_flag("url") {
                true => given.value("url"),
                false => variable(URL).filter(|_| !given.has_flag("coordinator")),
            };
            Some(Named { url: url?, coordinators })
        }
        _ => None,
    }
}

pub(super) fn check(given: &Given, variable: Variables<'_>) -> Result<(), Failure> {
    let Some(named) = named(given, variable).filter(|it| !it.coordinators.is_empty()) else {
        return Ok(());
    };
    let path = |id| given.value(id).map(PathBuf::from);
    let ask = AskArgs { tls: TlsArgs { tls: path("tls") }, token_file: path("token_file") };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| Failure::unavailable(format!("cannot start threads: {error}")))?;
    let differ = runtime.block_on(named.differ(ask));
    runtime.shutdown_background();
    match differ {
        Some(true) => Err(Failure::invalid(format!(
            "{} and the coordinator {} belong to different clusters; name the same cluster by --url or {URL}, \
             and by --coordinator or {COORDINATOR}",
            named.url,
            named.coordinators.join(", ")
        ))),
        // The command itself reports an address that it needs and cannot reach.
        Some(false) | None => Ok(()),
    }
}

impl Named {
    /// True if the addresses belong to different clusters; `None` if one of them does not answer.
    async fn differ(&self, ask: AskArgs) -> Option<bool> {
        let http = Http::new(&ask).ok()?;
        let args = CoordinatorsArgs::new(ToAskArgs { coordinator: self.coordinators.clone() }, ask);
        let view = Coordinators::new(&args).ok()?.view().await.ok()?;
        let url = format!("{}/readyz", http.base_url(&self.url));
        let request = http.of_cluster(view.published.cluster_id()).at(Method::GET, url);
        let answer = request.timeout(DEADLINE).send_for_any_status().await.ok()?;
        Some(answer.status() == StatusCode::MISDIRECTED_REQUEST)
    }
}
