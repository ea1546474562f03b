//! The header `grpc-timeout`, in which a gRPC client states how long it will wait.

use std::time::Duration;

use http::request::Parts;
use http::{HeaderName, HeaderValue};
use tokio::time::Instant;

use super::refusal::{Refusal, is_grpc};

const HEADER: HeaderName = HeaderName::from_static("grpc-timeout");

/// The header holds a count of at most this many digits, followed by a unit.
const MAX_DIGITS: u32 = 8;

const UNITS: [(char, Duration); 6] = [
    ('n', Duration::from_nanos(1)),
    ('u', Duration::from_micros(1)),
    ('m', Duration::from_millis(1)),
    ('S', Duration::from_secs(1)),
    ('M', Duration::from_secs(60)),
    ('H', Duration::from_secs(3600)),
];

/// Returns when the client of a call that arrives now stops waiting. A malformed header is left to the server.
pub(super) fn deadline(head: &Parts) -> Option<Instant> {
    let text = is_grpc(head).then(|| head.headers.get(HEADER))??.to_str().ok()?;
    let (count, unit) = UNITS.iter().find_map(|(letter, unit)| Some((text.strip_suffix(*letter)?, *unit)))?;
    if count.len() > MAX_DIGITS as usize || count.starts_with('+') {
        return None;
    }
    Instant::now().checked_add(unit * count.parse().ok()?)
}

/// Sets the header to the time left until `deadline`, rounded down. Fails if no time is left.
pub(super) fn update(head: &mut Parts, deadline: Instant) -> Result<(), Refusal> {
    let left = deadline.saturating_duration_since(Instant::now()).as_nanos();
    let mut counts = UNITS.iter().map(|(letter, unit)| (left / unit.as_nanos(), letter));
    let finest = counts.find(|(count, _)| (1..10_u128.pow(MAX_DIGITS)).contains(count));
    let value = finest.and_then(|(count, letter)| HeaderValue::try_from(format!("{count}{letter}")).ok());
    head.headers.insert(HEADER, value.ok_or_else(Refusal::timeout)?);
    Ok(())
}
