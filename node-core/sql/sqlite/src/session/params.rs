//! Binds the parameters of a script, which come as JSON.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use rusqlite::{Statement, types::Value as SqlValue};

use super::{Failure, ScriptError, Value};

/// Parameters of a script. Its statements take those of an array one after the other.
pub(super) enum Params<'a> {
    List(std::slice::Iter<'a, Value>),
    Named(&'a serde_json::Map<String, Value>),
}

impl<'a> Params<'a> {
    pub(super) fn new(params: &'a Value) -> Result<Self, Failure> {
        match params {
            Value::Null => Ok(Self::List([].iter())),
            Value::Array(values) => Ok(Self::List(values.iter())),
            Value::Object(values) => Ok(Self::Named(values)),
            _ => Err(ScriptError::Sql("params is neither an array nor an object".into()).into()),
        }
    }

    pub(super) fn bind(&mut self, statement: &mut Statement<'_>) -> Result<(), Failure> {
        for index in 1..=statement.parameter_count() {
            let name = statement.parameter_name(index).map(str::to_owned);
            let value = match self {
                Self::List(values) => values.next(),
                // Names begin with `:`, `@` or `$`; the object may leave that out.
                Self::Named(values) => name.as_ref().and_then(|name| {
                    values.get(name).or_else(|| values.get(name.get(1..).unwrap_or_default()))
                }),
            };
            let Some(value) = value else {
                let name = name.unwrap_or_else(|| format!("number {index}"));
                let text = format!("the parameter {name} has no value in params");
                return Err(ScriptError::Sql(text).into());
            };
            statement.raw_bind_parameter(index, sql_value(value)?)?;
        }
        Ok(())
    }

    pub(super) fn end(self) -> Result<(), Failure> {
        match self {
            Self::List(values) if 0 < values.len() => {
                let text = format!("params has {} more values than the script takes", values.len());
                Err(ScriptError::Sql(text).into())
            }
            _ => Ok(()),
        }
    }
}

fn sql_value(value: &Value) -> Result<SqlValue, Failure> {
    Ok(match value {
        Value::Null => SqlValue::Null,
        Value::Bool(value) => SqlValue::Integer((*value).into()),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(number), _) => SqlValue::Integer(number),
            _ if number.is_u64() => {
                let text =
                    format!("the parameter {number} exceeds SQLite's integers; send it as a text");
                return Err(ScriptError::Sql(text).into());
            }
            (None, Some(number)) => SqlValue::Real(number),
            (None, None) => SqlValue::Null,
        },
        Value::String(text) => SqlValue::Text(text.clone()),
        Value::Object(fields) if fields.len() == 1 && fields.contains_key("base64") => {
            let bytes =
                fields["base64"].as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
            SqlValue::Blob(
                bytes.ok_or_else(|| ScriptError::Sql("a base64 value cannot be read".into()))?,
            )
        }
        Value::Array(_) | Value::Object(_) => {
            let text = "a parameter is a number, a text, a boolean, null or {\"base64\": …}";
            return Err(ScriptError::Sql(text.into()).into());
        }
    })
}
