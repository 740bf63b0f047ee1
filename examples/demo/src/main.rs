//! The demo's shop: `web` calls `api`, which calls `payments`, `stock` and `currency`. None of them knows about the
//! mesh: each calls the others by name and port.
//!
//! Owns: the code of each service, a customer who orders all the time, the message after the start, and the connection to a
//! second cluster.
//! Never: retries, encrypts or balances load: the demo shows that weft does it.
#![forbid(unsafe_code)]

mod currency;
mod customer;
mod first_look;
mod http;
mod peering;
mod shop;
mod welcome;

use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail};

const USAGE: &str = "usage: weft-demo web LISTEN API STOCK | api LISTEN PAYMENTS STOCK CURRENCY | payments LISTEN VERSION | stock LISTEN | currency LISTEN | customer WEB | welcome AGENT WEB | peer HOME AWAY | hello LISTEN NAME | get URL | lookup SERVER NAME | free-ports PORT...";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    // They are needed until the program ends.
    let words: Vec<&'static str> = std::env::args().skip(1).map(|word| &*word.leak()).collect();
    match *words {
        ["web", listen, api, stock] => {
            http::serve(at(listen)?, async move |path| {
                shop::web(&path, api, stock).await
            })
            .await
        }
        ["api", listen, payments, stock, currency] => {
            let called = [payments, stock, currency];
            http::serve(at(listen)?, async move |path| {
                shop::api(&path, called).await
            })
            .await
        }
        ["payments", listen, version] => {
            let version = version.to_owned();
            http::serve(at(listen)?, async move |path| {
                shop::payments(&path, &version)
            })
            .await
        }
        ["stock", listen] => http::serve(at(listen)?, async |path| shop::stock(&path).await).await,
        ["currency", listen] => currency::serve(at(listen)?).await,
        ["customer", web] => customer::order_forever(web).await,
        ["welcome", agent, web] => welcome::greet(agent, web).await,
        ["peer", home, away] => peering::connect(home, away).await,
        // Health check of a container: any response counts as healthy.
        ["answers", address] => http::get(address, "/health").await.map(drop),
        ["hello", listen, name] => first_look::hello(at(listen)?, name).await,
        ["get", url] => first_look::get(url).await,
        ["lookup", server, name] => first_look::lookup(at(server)?, name),
        ["free-ports", ref wanted @ ..] => first_look::free_ports(wanted),
        _ => bail!(USAGE),
    }
}

fn at(text: &str) -> Result<SocketAddr> {
    let found = text.parse();
    found.with_context(|| format!("{text:?} is not an address with a port"))
}
