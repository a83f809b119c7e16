//! Decides if the process of a run hangs.
//!
//! A run that waits for a busy processor does not hang, however long it takes. So the limit is on its processor time,
//! and on the time in which it gets none.

use std::{fs, time::Duration};

/// Watches one process.
pub(crate) struct Watchdog {
    patience: Duration,
    /// The processor time of the last check.
    computed: Duration,
    /// The process's age when that time last rose.
    progress_at: Duration,
}

impl Watchdog {
    pub(crate) fn new(patience: Duration) -> Self {
        Self { patience, computed: Duration::ZERO, progress_at: Duration::ZERO }
    }

    /// Says what the process did for too long, if it hangs. Without a processor time, its age is the limit.
    pub(crate) fn check(
        &mut self,
        age: Duration,
        computed: Option<Duration>,
    ) -> Option<&'static str> {
        let Some(computed) = computed else { return (self.patience < age).then_some("ran") };
        if self.computed < computed {
            (self.computed, self.progress_at) = (computed, age);
        }
        if self.patience < computed {
            return Some("computed");
        }
        (self.progress_at + self.patience < age).then_some("stood still")
    }
}

/// The processor time of a process so far; `None` where the system does not tell it.
pub(crate) fn processor_time(process: u32) -> Option<Duration> {
    let line = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // Fields 14 and 15 of proc(5). The second field is the name, which may contain any character.
    let fields = line.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    let ticks: u64 = fields.map(|field| field.parse::<u64>().ok()).sum::<Option<_>>()?;
    Some(Duration::from_millis(ticks * 1_000 / rustix::param::clock_ticks_per_second()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a process is killed, and why. `computed` gives its milliseconds at each second.
    fn end(computed: impl Fn(u64) -> Option<u64>) -> Option<(u64, &'static str)> {
        let mut watchdog = Watchdog::new(Duration::from_secs(120));
        (0..1_000).find_map(|age| {
            let computed = computed(age).map(Duration::from_millis);
            Some((age, watchdog.check(Duration::from_secs(age), computed)?))
        })
    }

    #[test]
    fn a_run_that_gets_little_of_the_processor_does_not_hang() {
        assert_eq!(end(|age| Some(age * 10)), None);
    }

    #[test]
    fn an_endless_loop_and_a_deadlock_hang() {
        assert_eq!(end(|age| Some(age * 500)), Some((241, "computed")));
        assert_eq!(end(|age| Some(age.min(5) * 1_000)), Some((126, "stood still")));
        assert_eq!(end(|_| None), Some((121, "ran")));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_processor_time_of_a_busy_process_rises() {
        let time = || processor_time(std::process::id()).expect("Linux tells it");
        let before = time();
        assert!((0..1_000_000).any(|_| before < time()));
    }
}
