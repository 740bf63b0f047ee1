//! Converts the `Fault` of a route to its plan for the proxies.

use std::time::Duration;

use weft_catalog::config_entry::grpc_status::{grpc_error, http_status};
use weft_catalog::config_entry::quantity::{GoDuration, SplitWeight};
use weft_catalog::config_entry::routing::{HttpMatch, RouteAbort, RouteDelay, RouteFault};
use weft_proxy::filter::fault::{AbortFault, DelayFault, RouteFaultPlan};

/// Builds the plan for an injected fault. Returns `None` if the fault has no valid end time, so that it is never
/// injected.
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
        // Entries are validated at write time. Map an unexpected status, such as a value written by a newer version,
        // to 500.
        status: match grpc_status {
            Some(code) => http_status(code),
            None => status.filter(|status| *status >= 400).unwrap_or(500),
        },
        grpc_status,
        share: share(abort.percentage),
    }
}

/// Converts a Go duration. Negative values become zero.
pub(crate) fn time(span: GoDuration) -> Duration {
    Duration::from_nanos(u64::try_from(span.nanos).unwrap_or_default())
}

/// Converts a percentage to hundredths of a percent.
pub(crate) fn share(percentage: SplitWeight) -> u32 {
    u32::try_from(percentage.hundredths).unwrap_or_default()
}
