//! Parses the meta commands mg, ms, md, ma, mn and me into operations.
//!
//! `meta/arguments.rs` parses their flags, `meta/reply.rs` writes their answers, and `../fetch.rs`
//! runs `mg`.

mod arguments;
mod reply;

use arguments::Arguments;
use bytes::Bytes;
use reply::Kind;
pub(in super::super) use reply::MetaReply;
use tako_flatbuf::{Condition, Edit, Marks};

use super::{
    super::request::{
        Fetch, Fields, Operation, anyway, delete, mark, present_or, store as store_as,
    },
    BAD_DATA, Next, Words, request, say, value_length,
};

/// The length of the value that follows `ms`.
pub(super) fn length(line: &[u8]) -> Option<Result<usize, &'static [u8]>> {
    let mut words = Words { line, at: 0 }.skip(2);
    Some(value_length(words.next(), BAD_DATA))
}

pub(super) fn store(line: &Bytes, value: Bytes, now_micros: u64) -> Next {
    stored_as(line, value, now_micros).unwrap_or_else(|said| said)
}

pub(super) fn command(name: &[u8], line: &Bytes, now_micros: u64) -> Next {
    let read = match name {
        b"mn" => return say(b"MN\r\n"),
        b"mg" => get(line, now_micros),
        b"md" => remove(line, now_micros),
        b"ma" => arithmetic(line, now_micros),
        _ => Arguments::read(line, 0).map(|arguments| {
            let (key, unseen) = (arguments.key.clone(), true);
            let fetch = Fetch { unseen, may_claim: false, ..Fetch::of(key) };
            MetaAnswer::new(Kind::Debug).by(arguments, Operation::Fetch(Box::new(fetch)))
        }),
    };
    read.unwrap_or_else(|said| said)
}

/// Data for the answer to a meta command, except for its flags.
struct MetaAnswer {
    kind: Kind,
    missing: &'static [u8],
    differs: &'static [u8],
    length: usize,
    known_token: Option<u64>,
    given_token: Option<u64>,
}

impl MetaAnswer {
    fn new(kind: Kind) -> Self {
        let missing: &[u8] = match kind {
            Kind::Get | Kind::Debug => b"EN",
            Kind::Set | Kind::Delete | Kind::Arithmetic => b"NF",
        };
        let (length, known_token, given_token) = (0, None, None);
        Self { kind, missing, differs: b"EX", length, known_token, given_token }
    }

    fn by(self, Arguments { name: key, flags, .. }: Arguments, operation: Operation) -> Next {
        let Self { kind, missing, differs, length, known_token, given_token } = self;
        let reply =
            MetaReply { kind, key, flags, missing, differs, length, known_token, given_token };
        request(vec![operation], super::TextReply::Meta(Box::new(reply)))
    }
}

fn get(line: &Bytes, now_micros: u64) -> Result<Next, Next> {
    let arguments = Arguments::read(line, 0)?;
    let token = arguments.number_of(b'E')?.unwrap_or(0);
    let fetch = Fetch {
        touch: arguments.expiry_of(b'T', now_micros)?,
        vivify: arguments.expiry_of(b'N', now_micros)?.map(|expires_at| (expires_at, token)),
        recache_before: arguments.expiry_of(b'R', now_micros)?,
        unseen: arguments.has(b'u'),
        ..Fetch::of(arguments.key.clone())
    };
    let known_token = arguments.number_of(b'C')?;
    let answered = MetaAnswer { known_token, ..MetaAnswer::new(Kind::Get) };
    Ok(answered.by(arguments, Operation::Fetch(Box::new(fetch))))
}

fn stored_as(line: &Bytes, value: Bytes, now_micros: u64) -> Result<Next, Next> {
    let arguments = Arguments::read(line, 1)?;
    let known_token: Option<u64> = arguments.number_of(b'C')?;
    let given_token = arguments.number_of(b'E')?.filter(|token| *token != 0);
    let flags = arguments.number_of(b'F')?.unwrap_or(0);
    let made_expiry = arguments.expiry_of(b'N', now_micros)?;
    let expiry = arguments.expiry_of(b'T', now_micros)?;
    let mode = arguments.mode_or(b'S');
    let (edit, condition) = match (mode, known_token) {
        (b'S' | b'R', Some(token)) if arguments.has(b'I') => {
            (Edit::Refresh { token }, Some(Condition::Present))
        }
        (b'S' | b'R', Some(token)) => (Edit::Write, Some(Condition::Token(token))),
        (b'S', None) => (Edit::Write, given_token.map(|_| anyway())),
        (b'R', None) => (Edit::Write, Some(Condition::Present)),
        (b'E', _) => (Edit::Write, Some(Condition::Absent)),
        // With N, append and prepend create a missing value.
        (b'A', None) if made_expiry.is_some() => (Edit::Append, Some(anyway())),
        (b'P', None) if made_expiry.is_some() => (Edit::Prepend, Some(anyway())),
        (b'A', token) => (Edit::Append, Some(present_or(token))),
        (b'P', token) => (Edit::Prepend, Some(present_or(token))),
        _ => return Err(say(b"CLIENT_ERROR invalid mode for ms M token\r\n")),
    };
    let joins = matches!(edit, Edit::Append | Edit::Prepend);
    if joins && arguments.has(b's') {
        let why = b"CLIENT_ERROR s is not told of what is joined: ask with mg\r\n";
        return Err(say(why));
    }
    let (missing, differs): (&[u8], &[u8]) = match (known_token, mode) {
        (None, _) | (_, b'E') => (b"NS", b"NS"),
        _ if joins => (b"NS", b"EX"),
        _ => (b"NF", b"EX"),
    };
    let (length, kind) = (value.len(), Kind::Set);
    let answered = MetaAnswer { missing, differs, length, given_token, ..MetaAnswer::new(kind) };
    let expires_at_micros = if joins { made_expiry } else { expiry }.unwrap_or(0);
    let marks = Marks { token: given_token.unwrap_or(0), ..Marks::default() };
    let fields = Fields { flags, expires_at_micros };
    let operation = match marks == Marks::default() {
        true => store_as(arguments.key.clone(), fields, value, edit, condition),
        false => {
            mark(&arguments.key, fields, marks, &value, edit, condition.unwrap_or_else(anyway))
        }
    };
    Ok(answered.by(arguments, operation))
}

fn remove(line: &Bytes, now_micros: u64) -> Result<Next, Next> {
    let arguments = Arguments::read(line, 0)?;
    let known_token = arguments.number_of(b'C')?;
    let condition = present_or(known_token);
    let token = arguments.number_of(b'E')?.unwrap_or(0);
    let expiry = arguments.expiry_of(b'T', now_micros)?;
    let (is_stale, is_emptied) = (arguments.has(b'I'), arguments.has(b'x'));
    let marks = Marks { is_stale, is_claimed: false, token };
    let fields = Fields { flags: 0, expires_at_micros: expiry.unwrap_or(0) };
    let operation = match (is_emptied, is_stale) {
        (true, _) => mark(&arguments.key, fields, marks, &[], Edit::Write, condition),
        (false, true) => {
            let edit = Edit::Mark { expiry: expiry.is_some() };
            mark(&arguments.key, fields, marks, &[], edit, condition)
        }
        (false, false) => delete(&arguments.key, known_token),
    };
    Ok(MetaAnswer::new(Kind::Delete).by(arguments, operation))
}

fn arithmetic(line: &Bytes, now_micros: u64) -> Result<Next, Next> {
    let arguments = Arguments::read(line, 0)?;
    let delta = arguments.number_of(b'D')?.unwrap_or(1);
    let initial: u64 = arguments.number_of(b'J')?.unwrap_or(0);
    let known_token: Option<u64> = arguments.number_of(b'C')?;
    let given_token = arguments.number_of(b'E')?.filter(|token| *token != 0);
    let expiry = arguments.expiry_of(b'T', now_micros)?;
    let made_expiry = arguments.expiry_of(b'N', now_micros)?;
    let edit = match (arguments.mode_or(b'I'), expiry) {
        (b'I' | b'+', None) => Edit::Add(delta),
        (b'I' | b'+', Some(_)) => Edit::AddAndTouch(delta),
        (b'D' | b'-', None) => Edit::Subtract(delta),
        (b'D' | b'-', Some(_)) => Edit::SubtractAndTouch(delta),
        _ => return Err(say(b"CLIENT_ERROR invalid mode for ma M token\r\n")),
    };
    let condition = match (known_token, made_expiry) {
        (None, Some(_)) => anyway(),
        (token, _) => present_or(token),
    };
    let marks = Marks { token: given_token.unwrap_or(0), ..Marks::default() };
    let fields = Fields { flags: 0, expires_at_micros: expiry.or(made_expiry).unwrap_or(0) };
    let value = initial.to_string();
    let operation = mark(&arguments.key, fields, marks, value.as_bytes(), edit, condition);
    let answered = MetaAnswer { given_token, ..MetaAnswer::new(Kind::Arithmetic) };
    Ok(answered.by(arguments, operation))
}
