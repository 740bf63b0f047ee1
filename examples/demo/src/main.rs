//! The demo shop: `web` calls `api`, which calls `payments`, `stock` and `currency`.
//!
//! The services are unaware of the mesh, and call each other by name and port. They do not retry, encrypt or balance
//! load, because the demo shows that weft does so. This program also contains a simulated customer, the welcome
//! message, and the peering with a second cluster.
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
    // Leak the arguments, because they are needed until the program exits.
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
