//! A customer who orders all the time, so that the demo has traffic.

use std::time::Duration;

use anyhow::Result;

use crate::http::get;

const REST: Duration = Duration::from_millis(200);
/// Pause before the first successful order: the shop is still starting.
const REST_BEFORE: Duration = Duration::from_secs(2);
/// A summary is printed after this many orders, about once a minute.
const ORDERS_PER_SUMMARY: u32 = 300;

pub(crate) async fn order_forever(web: &str) -> Result<()> {
    let mut orders = 0_u32;
    let mut failed = 0_u32;
    let mut is_open = false;
    loop {
        let is_well = get(web, "/order")
            .await
            .is_ok_and(|answer| answer.status == 200);
        is_open |= is_well;
        orders += 1;
        failed += u32::from(!is_well);
        if orders == ORDERS_PER_SUMMARY {
            println!("{orders} orders in the last minute, {failed} failed");
            orders = 0;
            failed = 0;
        }
        tokio::time::sleep(if is_open { REST } else { REST_BEFORE }).await;
    }
}
