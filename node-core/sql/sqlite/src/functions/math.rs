//! The math functions that the `sqlite3` program has.
//!
//! SQLite has them behind a compile option. Only an environment variable can set it for rusqlite's SQLite, and
//! `cargo install --git` takes none from this repository.
//!
//! Invariant: results are SQLite's, to the last bit, because an uploaded index may hold them.

use std::{f64::consts::PI, ffi::CStr};

use rusqlite::{
    Connection, Result,
    functions::{Context, FunctionFlags},
    types::{Value, ValueRef},
};

use crate::raw;

type OfOne = fn(f64) -> f64;
type OfTwo = fn(f64, f64) -> f64;

/// Functions that leave an integer as it is.
const ROUNDING: [(&CStr, OfOne); 4] =
    [(c"ceil", f64::ceil), (c"ceiling", f64::ceil), (c"floor", f64::floor), (c"trunc", f64::trunc)];
const OF_ONE: [(&CStr, OfOne); 20] = [
    (c"acos", f64::acos),
    (c"acosh", |x| raw::acosh(x)),
    (c"asin", f64::asin),
    (c"asinh", |x| raw::asinh(x)),
    (c"atan", f64::atan),
    (c"atanh", |x| raw::atanh(x)),
    (c"cos", f64::cos),
    (c"cosh", f64::cosh),
    (c"degrees", |x| x * (180.0 / PI)),
    (c"exp", f64::exp),
    (c"ln", |x| positive(x).ln()),
    (c"log", |x| positive(x).log10()),
    (c"log10", |x| positive(x).log10()),
    (c"log2", |x| positive(x).log2()),
    (c"radians", |x| x * (PI / 180.0)),
    (c"sin", f64::sin),
    (c"sinh", f64::sinh),
    (c"sqrt", f64::sqrt),
    (c"tan", f64::tan),
    (c"tanh", f64::tanh),
];
const OF_TWO: [(&CStr, OfTwo); 5] = [
    (c"atan2", f64::atan2),
    (c"log", |base, x| if base == 1.0 { f64::NAN } else { positive(x).ln() / positive(base).ln() }),
    (c"mod", |x, y| x % y),
    (c"pow", f64::powf),
    (c"power", f64::powf),
];

/// Adds the functions to a connection. SQLite turns a result that is no number into NULL.
pub(super) fn add(connection: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8
        | FunctionFlags::SQLITE_INNOCUOUS
        | FunctionFlags::SQLITE_DETERMINISTIC;
    for (name, round) in ROUNDING {
        connection.create_scalar_function(name, 1, flags, move |context| {
            Ok(match numeric(context.get_raw(0)) {
                Value::Real(x) => Value::Real(round(x)),
                other => other,
            })
        })?;
    }
    for (name, function) in OF_ONE {
        connection.create_scalar_function(name, 1, flags, move |context| {
            Ok(real(context, 0).map(function))
        })?;
    }
    for (name, function) in OF_TWO {
        connection.create_scalar_function(name, 2, flags, move |context| {
            Ok(real(context, 0).zip(real(context, 1)).map(|(x, y)| function(x, y)))
        })?;
    }
    connection.create_scalar_function(c"pi", 0, flags, |_| Ok(PI))
}

fn positive(x: f64) -> f64 {
    if 0.0 < x { x } else { f64::NAN }
}

/// An argument as a real number, if it is a number or a text that looks like one.
pub(super) fn real(context: &Context<'_>, at: usize) -> Option<f64> {
    match numeric(context.get_raw(at)) {
        Value::Integer(x) => Some(x as f64),
        Value::Real(x) => Some(x),
        _ => None,
    }
}

/// A value as an integer, a real number or NULL.
fn numeric(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Integer(x) => Value::Integer(x),
        ValueRef::Real(x) => Value::Real(x),
        ValueRef::Text(text) => {
            let text = std::str::from_utf8(text).unwrap_or_default();
            let text = text.trim_matches(|c| matches!(c, ' ' | '\t'..='\r'));
            match (text.parse(), text.parse()) {
                (Ok(x), _) => Value::Integer(x),
                // Rust also reads `inf` and `nan`.
                (_, Ok(x)) if !text.contains(['n', 'N']) => Value::Real(x),
                _ => Value::Null,
            }
        }
        ValueRef::Null | ValueRef::Blob(_) => Value::Null,
    }
}
