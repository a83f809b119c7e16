//! Names the keys in which two configurations differ. Pure.

use std::collections::BTreeSet;

use serde_json::Value;
use tako_types::config::Config;

/// The paths of these keys, separated by commas. A plain key has both its values, unless it may hold a secret.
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
        let path = path.trim_start_matches('.');
        let is_of_store = path.split('.').any(|key| matches!(key, "store" | "files"));
        return vec![match (plain(old), plain(new)) {
            (Some(old), Some(new)) if !is_of_store => format!("{path} from {old} to {new}"),
            _ => path.to_owned(),
        }];
    };
    let keys: BTreeSet<&str> = before.keys().chain(after.keys()).map(String::as_str).collect();
    keys.into_iter()
        .flat_map(|key| changed_below(&format!("{path}.{key}"), &old[key], &new[key]))
        .collect()
}

fn plain(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null => Some("its default".to_owned()),
        Value::Array(_) | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_named_except_those_of_the_store() {
        let config = |durability: &str, secret: &str| {
            let text = format!(
                "durability: {durability}\nstore: {{url: 's3://b/c', access_key_id: a, secret_access_key: {secret}}}\n\
                 active_deployment: d\ndeployments:\n  d: {{hash: {{buckets_per_key: 1}}, buckets: {{b1: {{n1: [n1, 47]}}}}}}"
            );
            Config::parse(&text).expect("valid")
        };
        assert_eq!(
            changed_keys(&config("fsync", "old"), &config("os", "new")),
            "durability from fsync to os, store.secret_access_key"
        );
    }
}
