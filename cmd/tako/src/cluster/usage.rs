//! The text that is printed when a cluster is ready. Every command in it works as it is when copied.

use std::{fmt::Write as _, path::Path};

use tako_data::quoted;

use super::{ClusterArgs, ClusterPlan, Folder, Planned, Role};
use crate::http::Http;

/// Returns the text.
pub(super) fn text(
    plan: &ClusterPlan,
    http: &Http,
    args: &ClusterArgs,
    folder: &Folder,
    file: &Path,
) -> String {
    let count = |role, one: &str, more: &str| match plan.of(role).count() {
        1 => format!("1 {one}"),
        n => format!("{n} {more}"),
    };
    let var = folder.var().display();
    let mut out = format!(
        "\nThe cluster is ready: {}, {}, {}; configuration {}\n",
        count(Role::Node, "node", "nodes"),
        count(Role::Coordinator, "coordinator", "coordinators"),
        count(Role::Proxy, "proxy", "proxies"),
        file.display(),
    );
    let proxies = plan.of(Role::Proxy).filter_map(Planned::http);
    if let Some(url) = proxies.map(|address| http.url(address)).next() {
        let curl = curl(args);
        let _ = write!(
            out,
            "
  {curl} -X PUT -H 'Content-Type: text/plain' -d 'hello' {url}/values/greeting
  {curl} {url}/values/greeting
  {curl} {url}/stat/greeting
  {curl} -X DELETE {url}/values/greeting
  {curl} {url}/cluster
"
        );
    }
    let others = plan.processes.iter().filter_map(|p| Some((&p.id, p.http()?)));
    let others: Vec<_> =
        others.map(|(id, address)| format!("{id} {}", http.url(address))).collect();
    let _ = writeln!(out, "\nEvery one of these serves every key: {}", others.join(", "));
    let _ = writeln!(out, "Logs are in {var}/log, data in {var}/data.");
    if let Some(node) = plan.of(Role::Node).last() {
        let _ = write!(
            out,
            "
Try a failure: kill a node, then start it again in another terminal (Ctrl-C there stops it):
  kill -9 $(cat {})
  {} {}
",
            quoted(folder.pid_path(&node.id).display().to_string()),
            quoted(program()),
            node.arguments.iter().map(quoted).collect::<Vec<_>>().join(" "),
        );
    }
    out.push_str("\nCtrl-C stops everything.");
    out
}

/// Returns a `curl` command with the certificate and token options that this cluster demands.
fn curl(args: &ClusterArgs) -> String {
    let mut curl = "curl".to_owned();
    if let Some(folder) = &args.tls.tls {
        let _ = write!(curl, " --cacert {}", quoted(folder.join("ca.pem").display().to_string()));
    }
    if args.access.tokens.is_some() {
        curl += " -H \"Authorization: Bearer $TAKO_TOKEN\"";
    }
    curl
}

/// Returns the path of this program, relative to the current folder if it is below that.
fn program() -> String {
    let Ok(program) = std::env::current_exe() else { return "tako".to_owned() };
    let here = std::env::current_dir().ok();
    let below = here.and_then(|here| program.strip_prefix(here).map(Path::to_owned).ok());
    below.unwrap_or(program).display().to_string()
}
