//! The replies of `mark.lua` and `look_up.lua`.

use std::time::Duration;

use super::fault::{Cause, Fault};
use super::operation::request_id;
use super::resp::Value;
use crate::record::mark::{Mark, MarkReply, MarkedRecord};

const UNEXPECTED: Fault = Fault::Unavailable(Cause::UnexpectedReply);

pub(super) fn read_mark(words: &[Value<'_>]) -> Result<MarkReply, Fault> {
    match words {
        [Value::Bulk(b"applied")] => Ok(MarkReply::Applied),
        [Value::Bulk(b"other"), Value::Bulk(mark)] => {
            Mark::decode(mark).map(MarkReply::Other).ok_or(UNEXPECTED)
        }
        [Value::Bulk(b"unreadable")] => Err(Fault::Unreadable),
        _ => Err(UNEXPECTED),
    }
}

pub(super) fn read_look_up(words: &[Value<'_>]) -> Result<MarkedRecord, Fault> {
    let duration = |value: &Value<'_>| value.number().map(Duration::from_millis).ok_or(UNEXPECTED);
    let status_in = |value: &Value<'_>| {
        let status = value.number().and_then(|status| status.try_into().ok());
        status.ok_or(UNEXPECTED)
    };

    Ok(match words {
        [Value::Bulk(b"gone")] => MarkedRecord::Gone,
        [Value::Bulk(b"in_flight"), elapsed, remaining] => MarkedRecord::InFlight {
            elapsed: duration(elapsed)?,
            remaining: duration(remaining)?,
        },
        [Value::Bulk(b"abandoned"), request] => MarkedRecord::Abandoned {
            request: request_id(Some(request)),
        },
        [Value::Bulk(b"failed"), status, request] => MarkedRecord::Failed {
            status: status_in(status)?,
            request: request_id(Some(request)),
        },
        [Value::Bulk(b"completed"), status, request] => MarkedRecord::Completed {
            status: status_in(status)?,
            request: request_id(Some(request)),
        },
        [Value::Bulk(b"unreadable")] => return Err(Fault::Unreadable),
        _ => return Err(UNEXPECTED),
    })
}
