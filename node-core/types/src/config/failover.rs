//! The setting `failover`, and the state that is published for the next master.

use std::{sync::Arc, time::Duration};

use super::{
    ClusterSettings, ConfigError,
    fields::{duration, text},
    scalar::parse_bool,
    yaml::Value,
};
use crate::ClusterId;

const AFTER_DEFAULT: Duration = Duration::from_secs(15);
/// Nodes ask the master every 3 s, so a shorter silence means nothing.
const AFTER_MIN: Duration = Duration::from_secs(5);
/// The first generation of clusters in which it is on by default.
const GENERATION: u8 = 2;

/// The master's state that a standby needs to continue its work.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Succession {
    /// The master that the operator's file names, if another one has taken over by itself.
    pub stands_in_for: Option<String>,
    /// The file that sets the goal of the running migration. Only coordinators parse it.
    pub ordered: Option<Arc<str>>,
}

impl ClusterSettings {
    /// The time without the master after which another coordinator of a cluster takes over, if it does.
    #[must_use]
    pub fn failover_of(&self, cluster: Option<ClusterId>) -> Option<Duration> {
        let is_new = cluster.is_some_and(|id| GENERATION <= id.generation());
        self.failover.or(is_new.then_some(AFTER_DEFAULT)).filter(|time| !time.is_zero())
    }
}

/// Reads `on`, a duration, or `off` as zero.
pub(super) fn read(path: &str, value: &Value) -> Result<Duration, ConfigError> {
    const FORMS: &str = "write on, off, or the time without the master, such as 30s";
    let word = text(path, value).map_err(|error| error.remedy(FORMS))?;
    if let Some(is_on) = parse_bool(word) {
        return Ok(if is_on { AFTER_DEFAULT } else { Duration::ZERO });
    }
    match duration(path, value).map_err(|error| error.remedy(FORMS))? {
        after if after < AFTER_MIN => {
            Err(value.error(path, "less than 5s would replace a healthy master").remedy(FORMS))
        }
        after => Ok(after),
    }
}

#[cfg(test)]
mod tests {
    use crate::{ClusterId, config::Config};

    fn seconds(line: &str, generation: u8) -> Result<Option<u64>, String> {
        let text = format!(
            "{line}\nactive_deployment: d\n\
             deployments: {{d: {{hash: {{buckets_per_key: 1}}, buckets: {{b: {{n1: [h, 1]}}}}}}}}"
        );
        let config = Config::parse(&text).map_err(|error| error.to_string())?;
        assert_eq!(config.checked().as_ref().ok(), Some(&config));
        let cluster = ClusterId::drawn(7, false).of_generation(generation);
        Ok(config.cluster.failover_of(Some(cluster)).map(|time| time.as_secs()))
    }

    #[test]
    fn it_is_on_by_default_only_in_new_clusters() {
        assert_eq!(seconds("", crate::GENERATION), Ok(Some(15)));
        assert_eq!(seconds("failover: off", crate::GENERATION), Ok(None));
        assert_eq!(seconds("", 1), Ok(None));
        assert_eq!(seconds("failover: on", 1), Ok(Some(15)));
        assert_eq!(seconds("failover: 1m", 1), Ok(Some(60)));
    }

    #[test]
    fn a_wrong_value_is_refused_with_the_right_forms() {
        for wrong in ["failover: 1s", "failover: auto", "failover: [c2]"] {
            let error = seconds(wrong, 1).expect_err(wrong);
            assert!(error.contains("write on, off, or the time"), "{error}");
        }
    }
}
