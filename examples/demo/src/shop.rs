//! The behaviour of the shop's services.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use serde_json::{Value, json};

use crate::http::{DemoResponse, get};
use crate::{currency, http};

const PAGE: &str = include_str!("page.html");

/// The `web` service. Serves the page, places orders through `api`, and makes one call that an intention denies.
pub(crate) async fn web(path: &str, api: &str, stock: &str) -> DemoResponse {
    match path {
        "/" => DemoResponse {
            status: 200,
            reason: String::new(),
            kind: "text/html; charset=utf-8",
            body: PAGE.to_owned(),
        },
        "/order" => relay(get(api, "/order").await),
        // `web` may not call `stock`, so the mesh denies this call.
        "/peek" => {
            let answer = summary(get(stock, "/left").await);
            DemoResponse::json(200, &answer)
        }
        _ => default_response(path),
    }
}

/// The `api` service. Handles an order by calling `payments`, `stock` and `currency`.
pub(crate) async fn api(path: &str, called: [&str; 3]) -> DemoResponse {
    if path != "/order" {
        return default_response(path);
    }
    let [payments, stock, currency] = called;
    let (payment, left, price) = tokio::join!(
        get(payments, "/pay"),
        get(stock, "/left"),
        currency::price(currency, 1_999, "EUR"),
    );
    let price = match price {
        Ok(price) => json!({"status": 200, "price": price}),
        Err(error) => json!({"status": 503, "error": error.to_string()}),
    };
    let parts = [summary(payment), summary(left), price];
    let is_success = parts.iter().all(|part| part["status"] == 200);
    let [payment, left, price] = parts;
    let order = json!({"payments": payment, "stock": left, "currency": price});
    DemoResponse::json(if is_success { 200 } else { 502 }, &order)
}

/// The payment service. Its second version fails every 20th payment.
pub(crate) fn payments(path: &str, version: &str) -> DemoResponse {
    let fails = version == "v2" && path == "/pay" && is_nth_call(20);
    if fails {
        DemoResponse::json(
            500,
            &json!({"version": version, "error": "the bank hung up"}),
        )
    } else {
        DemoResponse::json(200, &json!({ "version": version }))
    }
}

/// The stock service. Every fifth call is slow.
pub(crate) async fn stock(path: &str) -> DemoResponse {
    if path == "/left" && is_nth_call(5) {
        tokio::time::sleep(Duration::from_millis(150)).await;
    }
    DemoResponse::json(200, &json!({"left": 42}))
}

/// Returns true on every `every`-th call.
fn is_nth_call(every: u32) -> bool {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    CALLS.fetch_add(1, Relaxed) % every == every - 1
}

fn default_response(path: &str) -> DemoResponse {
    DemoResponse::json(200, &json!({"path": path, "status": "well"}))
}

fn relay(answer: anyhow::Result<DemoResponse>) -> DemoResponse {
    match answer {
        Ok(answer) => DemoResponse {
            kind: "application/json",
            ..answer
        },
        Err(error) => DemoResponse::json(503, &json!({"error": error.to_string()})),
    }
}

/// Converts a service's response or error into a JSON object for the order.
fn summary(answer: anyhow::Result<http::DemoResponse>) -> Value {
    match answer {
        Ok(answer) => {
            let mut summary = answer.value();
            if !summary.is_object() {
                summary = json!({"text": answer.body.trim()});
            }
            summary["status"] = answer.status.into();
            if !answer.reason.is_empty() {
                summary["reason"] = answer.reason.into();
            }
            summary
        }
        Err(error) => json!({"status": 503, "error": error.to_string()}),
    }
}
