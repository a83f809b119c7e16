//! The values of `/store`: siblings, each with its dot, and the orders that change them.
//!
//! The changes of a key happen one after the other, each under a version above all earlier ones
//! (`Change`). So the version of the change that wrote a value identifies the value; it is called
//! its dot. A client's knowledge of a key is then small: all dots up to one version, and a few
//! later ones of its own.

use bytes::Bytes;
use flatbuffers::{FlatBufferBuilder, VerifierOptions};
use tako_types::{
    Version,
    limits::{CLIENT_BYTES_MAX, CONTENT_TYPE_BYTES_MAX, DOTS_MAX, RECORD_BYTES_MAX, SIBLINGS_MAX},
};

use crate::{
    error::WireError,
    generated::siblings::{
        SiblingTable, SiblingTableArgs, SiblingsTable, SiblingsTableArgs, StoreOrderTable,
        StoreOrderTableArgs,
    },
};

const VERIFIER: VerifierOptions = VerifierOptions {
    max_depth: 4,
    max_tables: SIBLINGS_MAX + 4,
    max_apparent_size: 2 * RECORD_BYTES_MAX,
    ignore_missing_null_terminator: false,
};

/// One of the values of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// The version of the change that wrote it.
    pub dot: Version,
    /// The client that wrote it, if it gave its name.
    pub client: Option<String>,
    /// The content type, if the client gave one.
    pub content_type: Option<String>,
    /// The value.
    pub value: Bytes,
}

/// All values of a key, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Siblings(pub Vec<Sibling>);

/// The values of a key that a client has seen (its context).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Seen {
    /// All dots up to this version; [`Version::ZERO`] for none.
    pub base: Version,
    /// Further dots, at most `DOTS_MAX`.
    pub dots: Vec<Version>,
}

/// An order to change a key of `/store`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreOrder {
    /// The values that the new one replaces; none if the client sent no context.
    pub seen: Seen,
    /// The client that sent the order, if it gave its name. Its new value also replaces its own
    /// earlier ones.
    pub client: Option<String>,
    /// True to delete the seen values without a replacement. If the client sent no context, all
    /// values are deleted.
    pub is_delete: bool,
    /// Content type of the value.
    pub content_type: Option<String>,
    /// The value; empty for a delete.
    pub value: Bytes,
}

impl Seen {
    /// True if the client has seen the value with this dot.
    #[must_use]
    pub fn covers(&self, dot: Version) -> bool {
        dot <= self.base || self.dots.contains(&dot)
    }

    /// Adds a dot. If there are too many, the oldest one is dropped.
    #[must_use]
    pub fn with(mut self, dot: Version) -> Self {
        self.dots.push(dot);
        self.dots.sort_unstable();
        if DOTS_MAX < self.dots.len() {
            self.dots.remove(0);
        }
        self
    }
}

impl Siblings {
    /// Encodes the siblings as the value of a record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let bytes: usize = self.0.iter().map(|one| one.value.len() + 256).sum();
        let mut builder = FlatBufferBuilder::with_capacity(64 + bytes);
        let tables: Vec<_> = self
            .0
            .iter()
            .map(|one| {
                let args = SiblingTableArgs {
                    micros: one.dot.micros,
                    origin: one.dot.origin,
                    client: one.client.as_deref().map(|text| builder.create_string(text)),
                    content_type: one
                        .content_type
                        .as_deref()
                        .map(|text| builder.create_string(text)),
                    value: Some(builder.create_vector::<u8>(&one.value)),
                };
                SiblingTable::create(&mut builder, &args)
            })
            .collect();
        let siblings = Some(builder.create_vector(&tables));
        let root = SiblingsTable::create(&mut builder, &SiblingsTableArgs { siblings });
        builder.finish(root, None);
        let (buffer, start) = builder.collapse();
        Bytes::from(buffer).slice(start..)
    }

    /// Reads the value of a record. The siblings share its memory.
    ///
    /// # Errors
    /// [`WireError`] if the bytes are not siblings.
    pub fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let table = flatbuffers::root_with_opts::<SiblingsTable<'_>>(&VERIFIER, bytes)
            .map_err(|error| WireError::Malformed { reason: error.to_string() })?;
        let found = table.siblings().len();
        if SIBLINGS_MAX < found {
            let what = "a list of siblings";
            return Err(WireError::TooLong { what, found, limit: SIBLINGS_MAX });
        }
        let siblings = table.siblings().iter().map(|one| {
            Ok(Sibling {
                dot: Version { micros: one.micros(), origin: one.origin() },
                client: short(one.client(), CLIENT_BYTES_MAX, "client")?,
                content_type: short(one.content_type(), CONTENT_TYPE_BYTES_MAX, "content_type")?,
                value: part(bytes, one.value().bytes()),
            })
        });
        siblings.collect::<Result<_, _>>().map(Self)
    }
}

impl StoreOrder {
    /// Encodes the order as the value of the record of a conditional write.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut builder = FlatBufferBuilder::with_capacity(1_024 + self.value.len());
        let dots =
            |of: fn(&Version) -> u64| -> Vec<u64> { self.seen.dots.iter().map(of).collect() };
        let args = StoreOrderTableArgs {
            base_micros: self.seen.base.micros,
            base_origin: self.seen.base.origin,
            dots_micros: Some(builder.create_vector(&dots(|dot| dot.micros))),
            dots_origin: Some(builder.create_vector(&dots(|dot| dot.origin))),
            client: self.client.as_deref().map(|text| builder.create_string(text)),
            is_delete: self.is_delete,
            content_type: self.content_type.as_deref().map(|text| builder.create_string(text)),
            value: Some(builder.create_vector::<u8>(&self.value)),
        };
        let root = StoreOrderTable::create(&mut builder, &args);
        builder.finish(root, None);
        let (buffer, start) = builder.collapse();
        Bytes::from(buffer).slice(start..)
    }

    /// Reads the value of the record of a conditional write.
    ///
    /// # Errors
    /// [`WireError`] if the bytes are not such an order.
    pub fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let table = flatbuffers::root_with_opts::<StoreOrderTable<'_>>(&VERIFIER, bytes)
            .map_err(|error| WireError::Malformed { reason: error.to_string() })?;
        let (micros, origins) = (table.dots_micros(), table.dots_origin());
        if micros.len() != origins.len() || DOTS_MAX < micros.len() {
            return Err(WireError::Field { field: "dots" });
        }
        let dots = micros.iter().zip(origins).map(|(micros, origin)| Version { micros, origin });
        Ok(Self {
            seen: Seen {
                base: Version { micros: table.base_micros(), origin: table.base_origin() },
                dots: dots.collect(),
            },
            client: short(table.client(), CLIENT_BYTES_MAX, "client")?,
            is_delete: table.is_delete(),
            content_type: short(table.content_type(), CONTENT_TYPE_BYTES_MAX, "content_type")?,
            value: part(bytes, table.value().bytes()),
        })
    }
}

fn short(
    text: Option<&str>,
    limit: usize,
    field: &'static str,
) -> Result<Option<String>, WireError> {
    match text {
        Some(text) if limit < text.len() => Err(WireError::Field { field }),
        text => Ok(text.map(str::to_owned)),
    }
}

/// Returns `inner`, which is a part of `whole`, as a slice of the same memory.
fn part(whole: &Bytes, inner: &[u8]) -> Bytes {
    if inner.is_empty() { Bytes::new() } else { whole.slice_ref(inner) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    fn version(micros: u64) -> Version {
        Version { micros, origin: 9 }
    }

    fn siblings() -> Siblings {
        let one = |micros, client: Option<&str>, value: &'static [u8]| Sibling {
            dot: version(micros),
            client: client.map(str::to_owned),
            content_type: client.map(|_| "text/plain".to_owned()),
            value: Bytes::from_static(value),
        };
        Siblings(vec![one(1, None, b""), one(2, Some("c"), b"value")])
    }

    fn order() -> StoreOrder {
        StoreOrder {
            seen: Seen { base: version(3), dots: vec![version(5), version(7)] },
            client: Some("c".to_owned()),
            is_delete: false,
            content_type: None,
            value: Bytes::from_static(b"value"),
        }
    }

    #[test]
    fn siblings_and_orders_read_back_and_have_golden_bytes() {
        let bytes = siblings().encode();
        golden::check("siblings.hex", &bytes);
        assert_eq!(Siblings::decode(&bytes).expect("siblings"), siblings());
        let none = Siblings::default();
        assert_eq!(Siblings::decode(&none.encode()).expect("siblings"), none);
        let bytes = order().encode();
        golden::check("store-order.hex", &bytes);
        assert_eq!(StoreOrder::decode(&bytes).expect("an order"), order());
    }

    #[test]
    fn no_cut_or_flipped_byte_makes_a_decoder_panic() {
        for bytes in [siblings().encode(), order().encode()] {
            for at in 0..bytes.len() {
                let cut = bytes.slice(..at);
                let mut flipped = bytes.to_vec();
                flipped[at] ^= 0x55;
                for damaged in [cut, Bytes::from(flipped)] {
                    let _ = Siblings::decode(&damaged);
                    let _ = StoreOrder::decode(&damaged);
                }
            }
        }
    }

    #[test]
    fn what_is_seen_is_all_up_to_a_version_and_the_newest_dots_above_it() {
        let mut seen = Seen { base: version(3), dots: Vec::new() };
        for micros in 10..10 + DOTS_MAX as u64 + 1 {
            seen = seen.with(version(micros));
        }
        assert_eq!(seen.dots.len(), DOTS_MAX);
        assert!(seen.covers(version(3)) && seen.covers(version(11)));
        assert!(!seen.covers(version(4)) && !seen.covers(version(10)));
    }
}
