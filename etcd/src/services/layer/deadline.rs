//! The deadline of a request that has a `Grpc-Timeout` header.

use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;
use tonic::codegen::http::HeaderMap;
use tonic::codegen::http::header::CONTENT_TYPE;

/// How far the deadline of a JSON request precedes its timeout. tonic's `Server` enforces the header too, outside of
/// all layers and with HTTP status 200, so there the gateway has to respond first.
#[cfg(feature = "gateway")]
const LEAD: Duration = Duration::from_millis(5);

/// When a request expires.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline(pub(crate) Instant);

impl Deadline {
    /// The deadline of a JSON request that arrives now, if it has one.
    #[cfg(feature = "gateway")]
    pub(crate) fn of(headers: &HeaderMap) -> Result<Option<Self>, Status> {
        let early = timeout_of(headers)?.map(|timeout| timeout - LEAD.min(timeout / 2));
        Ok(early
            .and_then(|early| Instant::now().checked_add(early))
            .map(Self))
    }

    /// The deadline of a gRPC request that arrives now. An invalid timeout is ignored, as in tonic's `Server`.
    ///
    /// Other requests have none: gRPC reports an expiry with HTTP status 200, which they would take for success.
    pub(super) fn of_grpc(headers: &HeaderMap) -> Option<Self> {
        let timeout = timeout_of(headers).ok()??;
        let kind = headers.get(CONTENT_TYPE)?.as_bytes();
        let end = Instant::now().checked_add(timeout)?;
        kind.starts_with(b"application/grpc").then_some(Self(end))
    }
}

/// The timeout of a request, if it has one.
fn timeout_of(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(header) = headers.get("grpc-timeout") else {
        return Ok(None);
    };
    let timeout = header.to_str().ok().and_then(parse).ok_or_else(|| {
        Status::invalid_argument(format!(
            "invalid grpc-timeout: {header:?}: write a number and one of the units H, M, S, m, u, n"
        ))
    })?;
    Ok(Some(timeout))
}

fn parse(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number.saturating_mul(3600)),
        "M" => Duration::from_secs(number.saturating_mul(60)),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_unit() {
        let minutes = ["2M", "120S", "120000m", "120000000u", "120000000000n"];
        assert_eq!(minutes.map(parse), [Some(Duration::from_secs(120)); 5]);
        assert_eq!(parse("1H"), Some(Duration::from_secs(3600)));
        assert_eq!(["", "S", "1", "1s", "-1S", "1.5S"].map(parse), [None; 6]);
    }
}
