//! The client side of [`crate::login`]. It runs before each start of an agent's pod, and writes the agent's
//! configuration file.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use http::Request;
use weft_outbound::{AddressPolicy, ConnectionOptions, fetch, parse_roots, tls_config};

use crate::keys::LOGIN_NAME;
use crate::login::PORT;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Number of failed attempts after which an agent that has joined before starts with its previous settings.
const ATTEMPTS_WITH_SETTINGS: u32 = 3;
const RESPONSE_BYTES_MAX: usize = 1 << 20;

#[derive(clap::Args)]
pub(crate) struct JoinOptions {
    /// Name or address of the controller's Service
    #[arg(long)]
    controller: String,
    /// Directory with ca.crt and token
    #[arg(long)]
    credentials: PathBuf,
    /// The configuration file to write
    #[arg(long)]
    output: PathBuf,
}

pub(crate) async fn run(options: &JoinOptions) -> anyhow::Result<()> {
    for attempt in 1.. {
        match request(options).await {
            Ok(settings) => {
                return weft_base::durable_file::write_with_mode(&options.output, &settings, 0o600)
                    .context("cannot write the agent's settings");
            }
            Err(error) => tracing::warn!(
                error = format!("{error:#}"),
                "weft-controller has not admitted this node yet"
            ),
        }
        if attempt >= ATTEMPTS_WITH_SETTINGS && options.output.exists() {
            tracing::warn!("the agent starts with its earlier settings");
            break;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

async fn request(options: &JoinOptions) -> anyhow::Result<bytes::Bytes> {
    let read = |name: &str| {
        std::fs::read_to_string(options.credentials.join(name))
            .with_context(|| format!("cannot read {name}"))
    };
    let tls = tls_config(
        parse_roots(&read("ca.crt")?).map_err(anyhow::Error::msg)?,
        None,
    )?;
    let route = ConnectionOptions {
        server_name: Some(LOGIN_NAME.to_owned()),
        ..ConnectionOptions::default()
    };
    let authority = match options.controller.parse() {
        Ok(address) => std::net::SocketAddr::new(address, PORT).to_string(),
        Err(_) => format!("{}:{PORT}", options.controller),
    };
    let request = Request::post(format!("https://{authority}/"))
        .extension(route)
        .body(read("token")?.into())?;
    let response = match tokio::time::timeout(
        REQUEST_TIMEOUT,
        fetch(request, AddressPolicy::Any, || Ok(tls), RESPONSE_BYTES_MAX),
    )
    .await?
    {
        Ok(response) => response,
        Err(why) => bail!(why),
    };
    ensure!(
        response.status().is_success(),
        "{}",
        String::from_utf8_lossy(response.body())
    );
    Ok(response.into_body())
}
