//! The grammar of `auto_replace`, `autoscale`, `buckets: join`, and a deployment's `automatic`.

use std::{collections::BTreeMap, time::Duration};

use super::bucket_nodes;
use crate::{
    NodeId,
    config::{
        Automatic, Autoscale, Bucket, ConfigError, Deployment, NodeConfig, VACANT,
        fields::{Fields, duration, name, named, number, text},
        scalar::parse_bool,
        yaml::{Data, Value},
    },
    limits::{BUCKETS_MAX, BUCKETS_PER_KEY_MAX},
};

const REPLACE_AFTER_DEFAULT: Duration = Duration::from_secs(10);
/// Nodes gossip once a second, so a shorter silence means nothing.
const REPLACE_AFTER_MIN: Duration = Duration::from_secs(2);
const NODES_MIN_DEFAULT: usize = 3;
const CPU_DEFAULT: u8 = 60;
const COOLDOWN_DEFAULT: Duration = Duration::from_secs(300);

/// Reads `off`, `on`, a duration, or `{after: DURATION}`.
pub(super) fn auto_replace(path: &str, value: &Value) -> Result<Option<Duration>, ConfigError> {
    const FORMS: &str = "write on, off, or the time of silence, such as 30s";
    let after = match &value.data {
        Data::Scalar { text, .. } => match parse_bool(text) {
            Some(is_on) => return Ok(is_on.then_some(REPLACE_AFTER_DEFAULT)),
            None => duration(path, value).map_err(|error| error.remedy(FORMS))?,
        },
        _ => Fields::new(path, value, &["after"])?.required("after", duration)?,
    };
    if after < REPLACE_AFTER_MIN {
        return Err(value.error(path, "less than 2s would replace healthy nodes").remedy(FORMS));
    }
    Ok(Some(after))
}

pub(super) fn autoscale(path: &str, value: &Value) -> Result<Option<Autoscale>, ConfigError> {
    if matches!(&value.data, Data::Scalar { text, .. } if parse_bool(text) == Some(false)) {
        return Ok(None);
    }
    let keys = ["min", "max", "cpu", "memory", "disk", "latency", "cooldown", "sleep_after"];
    let fields = Fields::new(path, value, &keys)?;
    let max = fields.required("max", |path, value| number(path, value, 1..=BUCKETS_MAX))?;
    let min = fields.optional("min", |path, value| {
        number(path, value, 1..=max)
            .map_err(|error| error.remedy("stay within max; for no nodes at all, set sleep_after"))
    })?;
    Ok(Some(Autoscale {
        min: min.unwrap_or(NODES_MIN_DEFAULT.min(max)),
        max,
        cpu: fields.optional("cpu", percent)?.unwrap_or(CPU_DEFAULT),
        memory: fields.optional("memory", percent)?,
        disk: fields.optional("disk", percent)?,
        latency: fields.optional("latency", duration)?,
        cooldown: fields.optional("cooldown", duration)?.unwrap_or(COOLDOWN_DEFAULT),
        sleep_after: fields.optional("sleep_after", duration)?,
    }))
}

fn percent(path: &str, value: &Value) -> Result<u8, ConfigError> {
    let read = text(path, value)?.trim_end_matches(['%', ' ']).parse().ok();
    read.filter(|percent| (1..=100).contains(percent)).ok_or_else(|| {
        let what = format!("{} is not a whole percentage from 1 to 100", value.describe());
        value.error(path, what).remedy("write it as 60%")
    })
}

/// Reads a deployment's `automatic`. `weights` are those of the deployment.
pub(super) fn state(
    path: &str,
    value: &Value,
    weights: &BTreeMap<String, f64>,
) -> Result<Automatic, ConfigError> {
    let fields = Fields::new(path, value, &["derived_from", "copies", "joined", "away"])?;
    let joined = fields.optional("joined", |path, value| {
        named(path, value, |path, entry| name(path, &entry.value))
    })?;
    let away = fields.optional("away", |path, value| named(path, value, bucket_nodes))?;
    Ok(Automatic {
        derived_from: fields.optional("derived_from", name)?,
        copies: fields
            .optional("copies", |path, value| number(path, value, 1..=BUCKETS_PER_KEY_MAX))?,
        joined: joined.into_iter().flatten().map(|(id, token)| (NodeId::new(&id), token)).collect(),
        away: super::weighed(away.unwrap_or_default(), weights),
    })
}

/// True for the value of `buckets: join`.
pub(super) fn is_join(value: &Value) -> bool {
    matches!(&value.data, Data::Scalar { text, .. } if text.eq_ignore_ascii_case("join"))
}

/// Turns a deployment with `buckets: join` into one that sleeps: its only place is vacant.
pub(super) fn begin_asleep(deployment: &mut Deployment) {
    let id = NodeId::new("j1");
    deployment.automatic.copies = Some(deployment.buckets_per_key);
    deployment.automatic.joined.insert(id.clone(), VACANT.to_owned());
    deployment.buckets_per_key = 1;
    // No process connects to a vacant place.
    let host = "vacant.invalid".to_owned();
    let node =
        NodeConfig { id, host, http_port: None, memcached_port: None, rpc_port: 1, zone: None };
    deployment.buckets = vec![Bucket::of(node, 1.0)];
}
