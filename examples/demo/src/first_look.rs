//! A web server and the clients for `tools/try.sh`, which runs on machines without Python, curl and dig.

use std::io::{Write as _, stdout};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};

use crate::http::{self, DemoResponse};

/// Answers each request with a greeting.
pub(crate) async fn hello(listen: SocketAddr, name: &'static str) -> Result<()> {
    let greet = async move |_| DemoResponse {
        status: 200,
        reason: String::new(),
        kind: "text/plain",
        body: format!("hello from {name}\n"),
    };
    http::serve(listen, greet).await
}

/// Requests `url`, and prints the status, the `x-weft-reason` header if present, and the body.
pub(crate) async fn get(url: &str) -> Result<()> {
    let rest = url.strip_prefix("http://");
    let rest = rest.with_context(|| format!("{url:?} does not begin with http://"))?;
    let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
    let response = http::get(address, &format!("/{path}")).await?;
    let mut head = hyper::StatusCode::from_u16(response.status)?.to_string();
    if !response.reason.is_empty() {
        head += &format!("\nx-weft-reason: {}", response.reason);
    }
    Ok(writeln!(stdout(), "{head}\n{}", response.body.trim_end())?)
}

/// Prints the SRV records of a name.
pub(crate) fn lookup(server: SocketAddr, name: &str) -> Result<()> {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(name)?, RecordType::SRV));
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    socket.connect(server)?;
    socket.send(&query.to_vec()?)?;
    let mut packet = [0; 512];
    let length = socket.recv(&mut packet);
    let length = length.with_context(|| format!("{server} does not respond"))?;
    for record in Message::from_vec(&packet[..length])?.answers {
        writeln!(stdout(), "{record}")?;
    }
    Ok(())
}

/// For each port in `wanted`, prints the lowest port at or above it that is free for both TCP and UDP.
pub(crate) fn free_ports(wanted: &[&str]) -> Result<()> {
    let mut found = Vec::new();
    for first in wanted {
        let first: u16 = first
            .parse()
            .with_context(|| format!("{first:?} is not a port"))?;
        let port = (first..=u16::MAX).find(|port| !found.contains(port) && is_free(*port));
        found.push(port.with_context(|| format!("no port from {first} on is free"))?);
    }
    let found: Vec<_> = found.iter().map(u16::to_string).collect();
    Ok(writeln!(stdout(), "{}", found.join(" "))?)
}

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}
