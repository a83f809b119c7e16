//! Login of memcached clients: SASL PLAIN in the binary protocol, a first `set` of `NAME TOKEN` in
//! the text protocol. Both work as in memcached. Without tokens at the gateway, every client has
//! access.

use std::sync::Arc;

use tako_types::Version;

use super::{
    protocol::Reply,
    request::{Operation, Outcome},
};
use crate::access::{Access, Grant, OTHER_KEYS, Refusal, Scope};

/// The only supported SASL mechanism.
pub(super) const MECHANISM: &str = "PLAIN";

/// Longest login message: a name and a token.
const LOGIN_BYTES_MAX: usize = 1 << 10;

/// Access rights of one connection.
pub(super) struct ConnectionAccess {
    access: Option<Arc<Access>>,
    grant: Option<Grant>,
}

impl ConnectionAccess {
    pub(super) fn new(access: Option<Arc<Access>>) -> Self {
        Self { access, grant: None }
    }

    /// True if clients must log in.
    pub(super) fn is_guarded(&self) -> bool {
        self.access.is_some()
    }

    /// Longest value that is received. Before the login, only a login message fits.
    pub(super) fn value_bytes_max(&self, usual: usize) -> usize {
        match self.is_guarded() && self.grant.is_none() {
            true => usual.min(LOGIN_BYTES_MAX),
            false => usual,
        }
    }

    /// Logs in by SASL PLAIN. The message has three parts with zeros between: an identity to act
    /// for, the name and the token.
    pub(super) fn log_in(&mut self, message: &[u8]) -> Outcome {
        let mut parts = message.splitn(3, |byte| *byte == 0).skip(1);
        let (name, secret) = (parts.next(), parts.next());
        self.enter(name.unwrap_or_default(), secret.unwrap_or_default())
    }

    /// The outcome of a request that is refused or is a login; `None` if the request may run.
    pub(super) fn instead_of(
        &mut self,
        operations: &mut [Operation],
        reply: &Reply,
        now_micros: u64,
    ) -> Option<Outcome> {
        self.access.as_ref()?;
        match (self.grant.is_some(), reply, &mut *operations) {
            // The first `set` of a text connection is the login.
            (false, Reply::Text(_), [Operation::Put(write)]) => {
                let said = write.value.clone();
                let mut words = said.splitn(2, |byte| *byte == b' ');
                let (name, secret) = (words.next(), words.next());
                Some(self.enter(name.unwrap_or_default(), secret.unwrap_or_default()))
            }
            _ => self.refusal(now_micros, |grant| {
                operations.iter_mut().try_for_each(|operation| may(grant, operation))
            }),
        }
    }

    /// The same for a request that concerns no key.
    pub(super) fn instead_of_all(&mut self, scope: Scope, now_micros: u64) -> Option<Outcome> {
        self.access.as_ref()?;
        self.refusal(now_micros, |grant| grant.may(scope))
    }

    fn enter(&mut self, name: &[u8], secret: &[u8]) -> Outcome {
        let name = std::str::from_utf8(name).ok();
        let access = self.access.as_ref();
        self.grant = name.and_then(|name| access?.enter(Some(name), secret));
        match self.grant.is_some() {
            true => Outcome::Written { version: Version::ZERO, record: None },
            false => Outcome::Denied("authentication failure".to_owned()),
        }
    }

    fn refusal(
        &mut self,
        now_micros: u64,
        check: impl FnOnce(&Grant) -> Result<(), Refusal>,
    ) -> Option<Outcome> {
        let Some(grant) = &mut self.grant else {
            return Some(Outcome::Denied("unauthenticated".to_owned()));
        };
        let refusal = grant.request(now_micros).and_then(|()| check(grant)).err()?;
        if refusal == Refusal::Unknown {
            self.grant = None;
        }
        Some(match refusal {
            Refusal::Rate(_) => Outcome::Failed(format!("busy: {refusal}")),
            // Clients may compare the whole line.
            Refusal::Key(_) => Outcome::Denied(OTHER_KEYS.to_owned()),
            _ => Outcome::Denied(refusal.to_string()),
        })
    }
}

fn may(grant: &Grant, operation: &mut Operation) -> Result<(), Refusal> {
    let stored = operation.key();
    let key = stored.key();
    let writes = !operation.is_read();
    let reads = match operation {
        Operation::Fetch(fetch) => {
            // A client that may not write gets no claim to recompute a value.
            fetch.may_claim &= grant.may_touch(Scope::Write, key.bytes()).is_ok();
            true
        }
        Operation::Get(_) => true,
        Operation::Put(_) => false,
        Operation::Change(change) => change.edit().tells(),
    };
    if writes {
        grant.may_touch(Scope::Write, key.bytes())?;
    }
    if reads {
        grant.may_touch(Scope::Read, key.bytes())?;
    }
    Ok(())
}
