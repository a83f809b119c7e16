//! The scalar functions for vectors. Their errors begin with libSQL's words, which programs look for.

use std::{ffi::CStr, sync::Arc};

use rusqlite::{
    Connection, Result,
    functions::{Context, FunctionFlags},
    types::ValueRef,
};

use super::{
    distance::Metric,
    index::Shape,
    value::{Kind, Vector},
};
use crate::schema::refusal;

const CONVERSIONS: [(&CStr, Kind); 7] = [
    (c"vector", Kind::F32),
    (c"vector32", Kind::F32),
    (c"vector64", Kind::F64),
    (c"vector1bit", Kind::Bit),
    (c"vector8", Kind::F8),
    (c"vector16", Kind::F16),
    (c"vectorb16", Kind::B16),
];

pub(super) fn add(connection: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8
        | FunctionFlags::SQLITE_INNOCUOUS
        | FunctionFlags::SQLITE_DETERMINISTIC;
    for (name, kind) in CONVERSIONS {
        connection.create_scalar_function(name, 1, flags, move |context| {
            convert(context.get_raw(0), kind)
        })?;
    }
    for (name, metric) in
        [(c"vector_distance_cos", Metric::Cosine), (c"vector_distance_l2", Metric::L2)]
    {
        connection
            .create_scalar_function(name, 2, flags, move |context| distance(context, metric))?;
    }
    connection.create_scalar_function(c"vector_extract", 1, flags, |context| {
        Ok(Vector::read(context.get_raw(0))?.text())
    })?;
    connection.create_scalar_function(c"libsql_vector_idx", -1, flags, |context| match context
        .is_empty()
    {
        true => Err(refusal("wrong number of arguments to function libsql_vector_idx()")),
        false => Ok(context.get_arg(0)),
    })?;
    connection.create_scalar_function(c"tako_check_vector", 3, flags, |context| {
        let shape = Shape {
            kind: Kind::from_number(context.get(1)?)?,
            dimensions: context.get::<u32>(2)? as usize,
        };
        shape.read(context.get_raw(0), "insert").map(|_| true)
    })
}

fn convert(value: ValueRef<'_>, kind: Kind) -> Result<Vec<u8>> {
    let given = match (value, kind) {
        (ValueRef::Text(text), Kind::F64) => Vector::from_text(text, kind)?,
        _ => Vector::read(value)?,
    };
    given.check_finite()?;
    let converted = given.to(kind);
    converted.check_finite()?;
    Ok(converted.into_blob())
}

fn distance(context: &Context<'_>, metric: Metric) -> Result<f64> {
    let texts = [parsed_text(context, 0)?, parsed_text(context, 1)?];
    let [a, b] = [0, 1].map(|at| match &texts[at] {
        Some(vector) => Ok(vector.to(Kind::F32)),
        None => Vector::read(context.get_raw(at)),
    });
    let (a, b) = (a?, b?);
    if a.kind != b.kind {
        let [a, b] = [a.kind.size(), b.kind.size()];
        return Err(refusal(format!(
            "vector_distance: vectors must have the same type: vector{a} != vector{b}"
        )));
    }
    if a.dimensions != b.dimensions {
        let [a, b] = [a.dimensions, b.dimensions];
        return Err(refusal(format!(
            "vector_distance: vectors must have the same length: {a} != {b}"
        )));
    }
    metric.check_kind(a.kind)?;
    let distance = metric.between(&a, &b);
    if !distance.is_finite() {
        a.check_finite().and(b.check_finite())?;
    }
    Ok(distance.into())
}

/// The vector in an argument that is a text. A constant one is read once for all rows.
fn parsed_text(context: &Context<'_>, at: u8) -> Result<Option<Arc<Vector<'static>>>> {
    let ValueRef::Text(text) = context.get_raw(at.into()) else { return Ok(None) };
    match context.get_aux(at.into())? {
        None => context.set_aux(at.into(), Vector::from_text(text, Kind::F32)?).map(Some),
        known => Ok(known),
    }
}
