//! A simulated customer that places orders continuously, so that the demo has traffic.

use std::time::Duration;

use anyhow::Result;

use crate::http::get;

const PAUSE: Duration = Duration::from_millis(200);
/// Delay between attempts until the first order succeeds, while the shop is still starting.
const STARTUP_PAUSE: Duration = Duration::from_secs(2);
/// A summary is printed after this many orders, about once a minute.
const ORDERS_PER_SUMMARY: u32 = 300;

pub(crate) async fn order_forever(web: &str) -> Result<()> {
    let mut orders = 0_u32;
    let mut failed = 0_u32;
    let mut is_open = false;
    loop {
        let is_success = get(web, "/order")
            .await
            .is_ok_and(|answer| answer.status == 200);
        is_open |= is_success;
        orders += 1;
        failed += u32::from(!is_success);
        if orders == ORDERS_PER_SUMMARY {
            println!("{orders} orders in the last minute, {failed} failed");
            orders = 0;
            failed = 0;
        }
        tokio::time::sleep(if is_open { PAUSE } else { STARTUP_PAUSE }).await;
    }
}
