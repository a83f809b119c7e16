//! The headers in which a read tells the expiry and the flags of a value, and a write gives it exactly these.

use axum::http::{HeaderMap, HeaderName};
use tako_flatbuf::RecordHead;

use super::{TTL, header_value};
use crate::http::problem::Problem;

const FLAGS: HeaderName = HeaderName::from_static("x-tako-flags");

/// The time of expiry that `X-Tako-TTL` names, or 0 for `never`; `None` if it is missing or a duration.
pub(super) fn expiry_of(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let text = headers.get(TTL).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let Some(micros) = text.strip_prefix("until=") else {
        return Ok((text == "never").then_some(0));
    };
    let wrong = "until= takes microseconds since the Unix epoch, 1 or more";
    let micros = micros.parse().ok().filter(|micros| 0 < *micros);
    micros.map(Some).ok_or_else(|| Problem::invalid(wrong))
}

/// memcached's flags; 0 without the header.
pub(super) fn flags_of(headers: &HeaderMap) -> Result<u32, Problem> {
    let Some(value) = headers.get(FLAGS) else { return Ok(0) };
    let flags = value.to_str().ok().and_then(|text| text.parse().ok());
    flags.ok_or_else(|| Problem::invalid("X-Tako-Flags is no number of at most 32 bits"))
}

/// Sets the headers of a read, for a value that has flags or expires.
pub(super) fn put(headers: &mut HeaderMap, head: &RecordHead) {
    if head.flags != 0 {
        headers.insert(FLAGS, head.flags.into());
    }
    if head.expires_at_micros != 0 {
        headers.insert(TTL, header_value(&format!("until={}", head.expires_at_micros)));
    }
}
