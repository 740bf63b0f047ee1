//! Converts the `Fault` of a route to its plan for the proxies.

use std::time::Duration;

use weft_catalog::config_entry::grpc_status::{grpc_error, http_status};
use weft_catalog::config_entry::quantity::{GoDuration, SplitWeight};
use weft_catalog::config_entry::routing::{HttpMatch, RouteAbort, RouteDelay, RouteFault};
use weft_proxy::filter::fault::{AbortFault, DelayFault, RouteFaultPlan};

/// The plan of a fault; `None`: it has no valid end, and so it never begins.
pub(crate) fn fault_plan(fault: &RouteFault) -> Option<RouteFaultPlan> {
    Some(RouteFaultPlan {
        until: fault.end()?,
        test: HttpMatch {
            header: fault.header.clone(),
            ..HttpMatch::default()
        },
        delay: fault.delay.as_ref().map(delay),
        abort: fault.abort.as_ref().map(abort),
    })
}

fn delay(delay: &RouteDelay) -> DelayFault {
    DelayFault {
        time: time(delay.fixed_delay),
        share: share(delay.percentage),
    }
}

fn abort(abort: &RouteAbort) -> AbortFault {
    let grpc_status = grpc_error(&abort.grpc_status);
    let status = u16::try_from(abort.http_status).ok();
    AbortFault {
        // Stored entries are valid; any other value of a newer version is an error of the server.
        status: match grpc_status {
            Some(code) => http_status(code),
            None => status.filter(|status| *status >= 400).unwrap_or(500),
        },
        grpc_status,
        share: share(abort.percentage),
    }
}

/// A duration; a negative one counts as zero.
pub(crate) fn time(span: GoDuration) -> Duration {
    Duration::from_nanos(u64::try_from(span.nanos).unwrap_or_default())
}

/// A percentage in hundredths.
pub(crate) fn share(percentage: SplitWeight) -> u32 {
    u32::try_from(percentage.hundredths).unwrap_or_default()
}
