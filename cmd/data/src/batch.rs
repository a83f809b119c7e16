//! Sends many items by `POST /batch`, and repeats those that fail for a reason that can pass.

use serde::Deserialize;

use crate::{
    entry::key_json,
    error::{DataError, Result},
    server::{Method, Server},
};

/// The answer to one item.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Outcome {
    pub(crate) status: u16,
    pub(crate) error: String,
    pub(crate) superseded: bool,
    pub(crate) version: Option<String>,
    pub(crate) value: Option<String>,
    pub(crate) value_base64: Option<String>,
    pub(crate) content_type: Option<String>,
    pub(crate) content_encoding: Option<String>,
    pub(crate) flags: Option<u32>,
    pub(crate) expires_at: Option<u64>,
}

impl Outcome {
    pub(crate) fn check(&self) -> Result<()> {
        match self.status {
            200..300 => Ok(()),
            status => Err(DataError::refused(status, &self.error)),
        }
    }
}

/// An item that has only an operation and a key.
pub(crate) fn item(op: &str, key: &[u8]) -> String {
    let mut item = key_json(key);
    item["op"] = op.into();
    item.to_string()
}

/// Returns the final outcome of each item. Items may run twice and in any order, so their keys must differ.
pub(crate) fn run(server: &Server, items: &[String]) -> Result<Vec<Outcome>> {
    let mut outcomes: Vec<Outcome> = items.iter().map(|_| Outcome::default()).collect();
    let mut open: Vec<usize> = (0..items.len()).collect();
    let mut retries = server.retries();
    while !open.is_empty() {
        let lines: Vec<&str> = open.iter().map(|at| items[*at].as_str()).collect();
        let answers = server.retrying(|| send(server, &lines))?;
        let mut failure = None;
        for (at, outcome) in std::mem::take(&mut open).into_iter().zip(answers) {
            match outcome.check() {
                Err(error) if error.is_transient() => {
                    open.push(at);
                    failure = Some(error);
                }
                _ => outcomes[at] = outcome,
            }
        }
        if open.len() < lines.len() {
            retries = server.retries();
        }
        failure.map_or(Ok(()), |error| retries.pause_after(error))?;
    }
    Ok(outcomes)
}

fn send(server: &Server, lines: &[&str]) -> Result<Vec<Outcome>> {
    let request = server.request(Method::POST, "/batch").body(lines.join("\n").into());
    let body = request.send()?.bytes()?;
    let outcomes = serde_json::Deserializer::from_slice(&body).into_iter();
    let outcomes = outcomes.collect::<serde_json::Result<Vec<_>>>().map_err(DataError::foreign)?;
    match outcomes.len() == lines.len() {
        true => Ok(outcomes),
        false => Err(DataError::unavailable("the answer to a batch is incomplete")),
    }
}
