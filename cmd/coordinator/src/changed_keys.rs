//! Names the keys in which two configurations differ. Pure.

use std::collections::BTreeSet;

use serde_json::Value;
use tako_types::config::Config;

/// The paths of these keys, separated by commas. Values are left out, because some are secrets.
#[must_use]
pub fn changed_keys(old: &Config, new: &Config) -> String {
    changed_below("", &tree(old), &tree(new)).join(", ")
}

fn tree(config: &Config) -> Value {
    serde_json::from_str(&config.to_canonical_json()).unwrap_or_default()
}

fn changed_below(path: &str, old: &Value, new: &Value) -> Vec<String> {
    if old == new {
        return Vec::new();
    }
    let (Some(before), Some(after)) = (old.as_object(), new.as_object()) else {
        return vec![path.trim_start_matches('.').to_owned()];
    };
    let keys: BTreeSet<&str> = before.keys().chain(after.keys()).map(String::as_str).collect();
    keys.into_iter()
        .flat_map(|key| changed_below(&format!("{path}.{key}"), &old[key], &new[key]))
        .collect()
}
