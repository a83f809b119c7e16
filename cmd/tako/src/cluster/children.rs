//! The processes that the launcher starts, watches and stops. One task waits for each process.
//!
//! Invariants:
//! - A process has a pid file while it lives.
//! - The launcher stops a process by a signal. If the launcher dies, the end of standard input stops it.
//! - Each process has a process group of its own. Thus Ctrl-C at the terminal reaches only the launcher,
//!   which then stops the processes in order.

use std::{
    ffi::{OsStr, OsString},
    fmt,
    fs::File,
    num::NonZero,
    os::unix::process::ExitStatusExt as _,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tako_types::ErrorKind;
use tokio::{
    process::{ChildStdin, Command},
    sync::mpsc,
    time::{Instant, timeout_at},
};

use super::{ClusterPlan, Folder, Planned, Role};
use crate::{failure::Failure, otlp::OtlpArgs};

/// A process that still runs so long after its stop signal is killed. A drain takes up to 20 s of this time.
const STOP: Duration = Duration::from_secs(30);

/// The variable that sets the number of threads of each process's runtime.
const THREADS: &str = "TOKIO_WORKER_THREADS";

/// The end of one process.
#[derive(Debug)]
pub(super) struct ProcessExit {
    role: Role,
    pub(super) id: String,
    status: ExitStatus,
}

impl ProcessExit {
    /// True if the process ended by itself with an error.
    pub(super) fn gave_up(&self) -> bool {
        self.status.code().is_some_and(|code| code != 0)
    }

    /// Returns the kind of failure that the launcher then exits with.
    pub(super) fn kind(&self) -> ErrorKind {
        match self.status.code() {
            Some(2) => ErrorKind::Invalid,
            Some(4) => ErrorKind::Conflict,
            Some(7) => ErrorKind::Corrupt,
            Some(1) => ErrorKind::Internal,
            _ => ErrorKind::Unavailable,
        }
    }
}

impl fmt::Display for ProcessExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ", self.role, self.id)?;
        match (self.status.code(), self.status.signal()) {
            (Some(code), _) => write!(f, "ended with code {code}"),
            (None, Some(signal)) => write!(f, "was killed by signal {signal}"),
            (None, None) => f.write_str("ended"),
        }
    }
}

struct Living {
    role: Role,
    id: String,
    pid: Pid,
    /// The write end of the process's standard input. It closes when the launcher dies, and that stops the
    /// process.
    _stdin: Option<ChildStdin>,
}

/// Returns the number of threads for each process: the user's setting, or an equal share of the cores. More
/// threads than cores would only wait for each other.
fn threads_of_each(plan: &ClusterPlan) -> OsString {
    let serving = plan.processes.iter().filter(|it| it.role != Role::Coordinator).count();
    std::env::var_os(THREADS).unwrap_or_else(|| {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        (cores / serving.max(1)).max(1).to_string().into()
    })
}

/// The running processes of the cluster.
pub(super) struct Children {
    living: Vec<Living>,
    ends: mpsc::Receiver<ProcessExit>,
    folder_run: Vec<(String, std::path::PathBuf)>,
}

impl Children {
    /// Starts all processes of the plan.
    ///
    /// # Errors
    /// Fails if the program cannot be started or a file cannot be created. Processes that already run then
    /// stop by themselves.
    pub(super) async fn start(
        plan: &ClusterPlan,
        folder: &Folder,
        otlp: &OtlpArgs,
        after_coordinators: impl Future<Output = ()>,
    ) -> Result<Self, Failure> {
        let mut after_coordinators = Some(after_coordinators);
        let (sender, ends) = mpsc::channel(plan.processes.len().max(1));
        let mut children = Self { living: Vec::new(), ends, folder_run: Vec::new() };
        let threads = threads_of_each(plan);
        for planned in &plan.processes {
            if planned.role != Role::Coordinator
                && let Some(wait) = after_coordinators.take()
            {
                wait.await;
            }
            children.start_one(planned, folder, (otlp, &threads), sender.clone()).map_err(
                |error| {
                    Failure::unavailable(format!(
                        "cannot start {} {}: {error}",
                        planned.role, planned.id
                    ))
                },
            )?;
        }
        Ok(children)
    }

    fn start_one(
        &mut self,
        planned: &Planned,
        folder: &Folder,
        (otlp, threads): (&OtlpArgs, &OsStr),
        sender: mpsc::Sender<ProcessExit>,
    ) -> std::io::Result<()> {
        let log_path = folder.log_path(&planned.id);
        File::create(&log_path)?;
        // Output that the process does not log itself, such as a panic, is appended to the same file.
        let log = File::options().append(true).open(&log_path)?;
        let mut child = Command::new(std::env::current_exe()?)
            .args(&planned.arguments)
            .args(&planned.hidden)
            .arg("--log-file")
            .arg(&log_path)
            // Passed by the environment because every user can see arguments, and the headers may hold
            // secrets.
            .envs(otlp.environment())
            .env(THREADS, threads)
            // All of them stop together, so a load balancer has no other one to turn to.
            .env_remove(crate::arguments::STOP_DELAY)
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()?;
        let number = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        let pid = number.ok_or_else(|| std::io::Error::other("it has no process id"))?;
        let pid_path = folder.pid_path(&planned.id);
        std::fs::write(&pid_path, format!("{}\n", pid.as_raw_nonzero()))?;
        self.folder_run.push((planned.id.clone(), pid_path));
        // `wait` closes the standard input of a child that still owns it, so it is taken out first.
        let stdin = child.stdin.take();
        let (role, id) = (planned.role, planned.id.clone());
        self.living.push(Living { role, id: id.clone(), pid, _stdin: stdin });
        tokio::spawn(async move {
            if let Ok(status) = child.wait().await {
                // Sending fails only if the launcher no longer waits for ends.
                let _ = sender.send(ProcessExit { role, id, status }).await;
            }
        });
        Ok(())
    }

    /// Returns the number of processes whose end has not been reported.
    pub(super) fn living(&self) -> usize {
        self.living.len()
    }

    /// Waits for the next process to end. Without any process it waits forever.
    pub(super) async fn next_end(&mut self) -> ProcessExit {
        let Some(end) = self.ends.recv().await else { return std::future::pending().await };
        self.living.retain(|child| child.id != end.id);
        if let Some((_, path)) = self.folder_run.iter().find(|(id, _)| *id == end.id) {
            // The file may be gone already.
            let _ = std::fs::remove_file(path);
        }
        end
    }

    /// Stops all processes in order: proxies, then nodes, then coordinators.
    pub(super) async fn stop(&mut self) {
        for role in [Role::Proxy, Role::Node, Role::Coordinator] {
            self.signal(Some(role), Signal::TERM);
            if !self.wait(Some(role), Instant::now() + STOP).await {
                let ids: Vec<_> = self.of(Some(role)).map(|child| child.id.as_str()).collect();
                super::say(format_args!("killing after the timeout: {}", ids.join(", ")));
                self.signal(Some(role), Signal::KILL);
                self.wait(Some(role), Instant::now() + STOP).await;
            }
        }
    }

    /// Kills all processes.
    pub(super) async fn kill(&mut self) {
        self.signal(None, Signal::KILL);
        self.wait(None, Instant::now() + STOP).await;
    }

    fn of(&self, role: Option<Role>) -> impl Iterator<Item = &Living> {
        self.living.iter().filter(move |child| role.is_none_or(|role| child.role == role))
    }

    fn signal(&self, role: Option<Role>, signal: Signal) {
        for child in self.of(role) {
            // The process may be gone already.
            let _ = kill_process(child.pid, signal);
        }
    }

    /// Returns true if all processes of the role ended in time.
    async fn wait(&mut self, role: Option<Role>, until: Instant) -> bool {
        while self.of(role).next().is_some() {
            let Ok(end) = timeout_at(until, self.next_end()).await else { return false };
            if end.role == Role::Node && end.gave_up() {
                super::say(format_args!(
                    "{end}; keep its data folder, which may have the only copy of some writes"
                ));
            }
        }
        true
    }
}
