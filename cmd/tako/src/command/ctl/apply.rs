//! `tako ctl apply`: sends orders until the cluster matches a file. `apply/step.rs` decides each order.
//!
//! Invariant: each order follows from the configuration in force. So the command outlasts restarts and changes of
//! the master, and may be interrupted and repeated.

mod nodes;
mod step;

use std::{collections::BTreeSet, path::PathBuf, process::ExitCode, sync::Arc, time::Duration};

use clap::Args;
use serde_json::json;
use tako_coordinator::changed_keys;
use tako_types::{
    ErrorKind,
    config::{Config, Deployment, Published, format_duration, parse_duration},
};
use tokio::time::{sleep, timeout};

use self::step::{
    Step, check_store, kept_settings, needing_restart, new_master, next, with_settings,
};
use crate::{
    command::{
        check,
        coordinators::{CommonArgs, Coordinators},
        migrate::{
            lay_out,
            orders::{check_cluster, conflict},
            progress::in_words,
        },
        output::{Output, print, print_json},
    },
    failure::Failure,
};

const ASK_EVERY: Duration = Duration::from_millis(300);

const AFTER_HELP: &str = "\
Examples:
  tako ctl apply cluster.yaml
  tako ctl apply cluster.yaml --defer-new-nodes     before the new nodes are started

The file describes the wanted cluster, with one layout of any name. The command publishes its
settings. If its nodes differ, the command moves the cluster there and waits for the end. If it has the
nodes that a running move leaves, that move is aborted. Settings that nodes read at their start still
need a restart.

The command checks the whole file before its first change, and refuses to give a running node an RPC address
at which it does not answer. If it fails later, it says whether the settings have changed. At its end, it
waits up to 15 s until all nodes that answer have the configuration.

Exit codes: 0 the cluster matches the file; 2 the file is invalid, or of another cluster; 4 the change is
not possible now, or would lose data; 9 the time is over, and a move continues by itself.";

/// Arguments of `tako ctl apply`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(super) struct ApplyArgs {
    /// The wanted configuration
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Leave out a move that adds nodes; a later run makes it
    #[arg(long)]
    defer_new_nodes: bool,
    /// Longest time to wait for coordinators and moves
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10m")]
    timeout: Duration,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: ApplyArgs) -> Result<ExitCode, Failure> {
    let file = check::load(&args.file)?;
    if file.target.is_some() || file.epoch.is_some() || !file.accept_loss.is_empty() {
        return Err(Failure::invalid(format!(
            "{}: apply steers the move by itself; remove target_deployment, migration and epoch",
            args.file.display()
        )));
    }
    let mut work = Work {
        coordinators: Coordinators::new(&args.common.coordinators)?,
        file,
        defers: args.defer_new_nodes,
        has_sent_settings: false,
        has_changed_settings: false,
        in_force: None,
        changes: Vec::new(),
        waits_for: "no coordinator has answered".to_owned(),
    };
    let Ok(ended) = timeout(args.timeout, work.carry_out()).await else {
        let text = format!("not done after {}: {}", format_duration(args.timeout), work.waits_for);
        return Err(work.with_changes(Failure::new(ErrorKind::Deadline, text)));
    };
    let is_deferred = ended.map_err(|failure| work.with_changes(failure))? == Step::Deferred;
    if let Some(in_force) = &work.in_force {
        nodes::wait_for_adoption(&work.coordinators.nodes(), in_force).await;
    }
    match args.common.output {
        Output::Json => print_json(&json!({ "changes": work.changes, "deferred": is_deferred }))?,
        Output::Text => print(&match (work.changes.join("; "), is_deferred) {
            (done, false) if done.is_empty() => "The cluster matches the file already.".to_owned(),
            (done, false) => format!("The cluster matches the file: {done}."),
            (done, true) if done.is_empty() => "The new nodes are left for later.".to_owned(),
            (done, true) => format!("The new nodes are left for later; {done}."),
        })?,
    }
    Ok(ExitCode::SUCCESS)
}

/// One run of the command.
struct Work {
    coordinators: Coordinators,
    file: Config,
    defers: bool,
    has_sent_settings: bool,
    has_changed_settings: bool,
    /// The configuration with which the work has ended.
    in_force: Option<Published>,
    /// The changes so far, in words.
    changes: Vec<String>,
    waits_for: String,
}

impl Work {
    /// Returns [`Step::Done`] or [`Step::Deferred`].
    async fn carry_out(&mut self) -> Result<Step, Failure> {
        loop {
            match self.take_step().await {
                Ok(end @ (Step::Done | Step::Deferred)) => return Ok(end),
                Ok(_) => {}
                Err(failure) if failure.kind() == ErrorKind::StaleEpoch => {}
                Err(failure) if failure.kind() == ErrorKind::Unavailable => {
                    self.show(failure.to_string());
                }
                Err(failure) => return Err(failure),
            }
            sleep(ASK_EVERY).await;
        }
    }

    async fn take_step(&mut self) -> Result<Step, Failure> {
        let view = self.coordinators.view().await?;
        let in_force = &view.published;
        check_cluster(&in_force.config, &self.file)?;
        check_store(&in_force.config, view.status["store"].as_str(), &self.file)?;
        if in_force.migration.is_none() && !self.has_sent_settings {
            let order = with_settings(in_force, &self.file)?;
            self.check_file(in_force, &order).await?;
            self.coordinators.order(&view, &order).await?;
            self.has_sent_settings = true;
            for key in kept_settings(in_force, &self.file) {
                eprintln!(
                    "warning: `{key}` stays as it is in force, because the file leaves it out"
                );
            }
            let after = self.coordinators.view().await?.published.config;
            if after.sha256() != in_force.config.sha256() {
                let keys = changed_keys(&in_force.config, &after);
                for key in needing_restart(&in_force.config, &after) {
                    eprintln!(
                        "warning: a node applies `{key}` only when it starts; restart the nodes, one after the other"
                    );
                }
                self.has_changed_settings = true;
                self.changes.push(format!("the settings have changed ({keys})"));
            }
            return Ok(Step::Wait);
        }
        let goal = view.status["migration"]["goal"].as_str();
        let step = next(in_force, goal, &self.file, self.defers)?;
        match &step {
            Step::Begin(wanted) => {
                if let Some(order) = self.order_of_move(in_force, wanted).await? {
                    self.coordinators.order(&view, &order).await?;
                }
            }
            Step::Steer(order, change) => {
                self.coordinators.order(&view, order).await?;
                if !self.changes.contains(change) {
                    self.changes.push(change.clone());
                }
            }
            Step::Wait => self.show(in_words(&view.status)),
            Step::Done | Step::Deferred => self.in_force = Some(in_force.clone()),
        }
        Ok(step)
    }

    /// Refuses the file before `settings` are sent, also if only the move after them would be refused.
    async fn check_file(&self, in_force: &Published, settings: &Config) -> Result<(), Failure> {
        if let Some((id, address)) = new_master(in_force, settings)?
            && !self.coordinators.answers(id, &address.to_string()).await
        {
            return Err(conflict(format!(
                "the file makes {id} the master, but it does not answer at {address}; start it, or name \
                 another one as master_coordinator"
            )));
        }
        nodes::check_addresses(&self.coordinators.nodes(), in_force, &self.file).await?;
        // It keeps the number in force, because it is not published.
        let mut after =
            tako_ring::publish(Arc::new(settings.clone()), in_force.epoch.number, Some(in_force))
                .map_err(|error| Failure::new(error.kind(), error.to_string()))?;
        after.cluster.clone_from(&in_force.cluster);
        if let Step::Begin(wanted) = next(&after, None, &self.file, self.defers)? {
            self.order_of_move(&after, &wanted).await?;
        }
        Ok(())
    }

    /// Makes the order that begins the move to `wanted`, unless that move would lose data.
    async fn order_of_move(
        &self,
        in_force: &Published,
        wanted: &Deployment,
    ) -> Result<Option<Config>, Failure> {
        let (order, plan) = lay_out(&self.coordinators, in_force, wanted, &BTreeSet::new()).await?;
        match plan.filter(|plan| !plan.refused.is_empty()) {
            Some(plan) => {
                Err(conflict(format!("the move is refused: {}", plan.refused.join("; "))))
            }
            None => Ok(order),
        }
    }

    /// Says in a failure that the command has changed the settings before it, if so.
    fn with_changes(&self, failure: Failure) -> Failure {
        if !self.has_changed_settings {
            return failure;
        }
        Failure::new(failure.kind(), format!("{failure}. The file's settings are in force already"))
    }

    fn show(&mut self, waits_for: String) {
        if waits_for != self.waits_for {
            eprintln!("{waits_for}");
            self.waits_for = waits_for;
        }
    }
}
