//! Parses the `weft connect proxy` flags that define an unregistered proxy, including addresses and upstreams. This
//! module does not contact the agent.
//!
//! See Consul docs, "Commands: Connect Proxy".

use serde_json::{Value, json};
use weft_cli::failure::CliFailure;
use weft_proto::service_name::{ServiceName, is_default};

/// An upstream service: `name:port` or `name:address:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UpstreamFlag {
    name: String,
    address: String,
    port: u16,
}

impl std::str::FromStr for UpstreamFlag {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let form = "not an upstream; use name:port, as in db:8181, or name:address:port";
        let (name, at) = text.split_once(':').ok_or(form)?;
        let (address, port) = match at.rsplit_once(':') {
            Some((address, port)) => (address.trim_matches(['[', ']']), port),
            None => ("127.0.0.1", at),
        };
        let port = port.parse().ok().filter(|port| *port != 0).ok_or(form)?;
        if name.is_empty() || address.parse::<std::net::IpAddr>().is_err() {
            return Err(form.to_owned());
        }
        Ok(Self {
            name: name.to_owned(),
            address: address.to_owned(),
            port,
        })
    }
}

/// A proxy that is defined by flags instead of a registration.
pub(super) struct DescribedProxy<'a> {
    pub(super) namespace: &'a str,
    pub(super) service: &'a str,
    /// Address of the service's application.
    pub(super) application: Option<&'a str>,
    /// Address on which the proxy accepts connections.
    pub(super) listen: Option<&'a str>,
    pub(super) upstreams: &'a [UpstreamFlag],
    /// ID suffix that distinguishes multiple proxies of the same service.
    pub(super) suffix: &'a str,
}

impl DescribedProxy<'_> {
    /// Returns the proxy ID. It follows Consul's naming scheme, so that existing checks and scripts keep working.
    pub(super) fn id(&self) -> String {
        match self.suffix {
            "" => format!("{}-proxy", self.service),
            suffix => format!("{}-proxy-{suffix}", self.service),
        }
    }

    /// Converts the flags to a service registration in the format that the agent returns.
    pub(super) fn registration(&self) -> Result<Value, CliFailure> {
        let mut proxy =
            json!({"DestinationServiceName": self.service, "Upstreams": self.upstreams()});
        let mut registration = json!({
            "Kind": "connect-proxy",
            "ID": self.id(),
            "Service": format!("{}-proxy", self.service),
        });
        match (self.listen, self.application) {
            (None, None) => {}
            (Some(listen), Some(application)) => {
                let (address, port) = parse_listen_address("-service-addr", application)?;
                proxy["LocalServiceAddress"] = json!(address);
                proxy["LocalServicePort"] = json!(port);
                let (address, port) = parse_listen_address("-listen", listen)?;
                registration["Address"] = json!(address);
                registration["Port"] = json!(port);
            }
            _ => {
                let text = "-listen and -service-addr must be used together: the proxy's address and the service's address";
                return Err(CliFailure::usage(text));
            }
        }
        registration["Proxy"] = proxy;
        if !is_default(self.namespace) {
            registration["Namespace"] = self.namespace.into();
        }
        Ok(registration)
    }

    fn upstreams(&self) -> Vec<Value> {
        let shown = self.upstreams.iter().map(|upstream| {
            let name = ServiceName::parse_in(self.namespace, &upstream.name);
            let mut shown = json!({
                "DestinationType": "service",
                "DestinationName": name.name(),
                "LocalBindAddress": upstream.address,
                "LocalBindPort": upstream.port,
            });
            if !name.is_in_default() || !is_default(self.namespace) {
                shown["DestinationNamespace"] = name.namespace().into();
            }
            shown
        });
        shown.collect()
    }
}

/// Parses `address:port`. The address may be empty.
fn parse_listen_address(flag: &str, text: &str) -> Result<(String, u16), CliFailure> {
    let wrong = || {
        CliFailure::usage(format!(
            "{flag} {text:?} is not address:port, for example 127.0.0.1:8080"
        ))
    };
    let (address, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    let address = address.trim_matches(['[', ']']);
    let port = port.parse().ok().filter(|port| *port != 0);
    let port = port.ok_or_else(wrong)?;
    if !address.is_empty() && address.parse::<std::net::IpAddr>().is_err() {
        return Err(wrong());
    }
    Ok((address.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_upstream_flag() {
        let read = |text: &str| text.parse::<UpstreamFlag>().ok();
        let is = |name: &str, address: &str, port| {
            Some(UpstreamFlag {
                name: name.to_owned(),
                address: address.to_owned(),
                port,
            })
        };
        for (text, expected) in [
            ("db:8181", is("db", "127.0.0.1", 8181)),
            ("db:127.0.0.2:8181", is("db", "127.0.0.2", 8181)),
            ("db:[::1]:8181", is("db", "::1", 8181)),
            ("db", None),
            ("db:0", None),
            (":8181", None),
            ("db:here:8181", None),
        ] {
            assert_eq!(read(text), expected, "{text}");
        }
    }

    #[test]
    fn proxy_flags_convert_to_registration() {
        let upstreams = ["db:8181".parse().unwrap()];
        let mut described = DescribedProxy {
            namespace: "",
            service: "web",
            application: Some(":8080"),
            listen: Some("10.0.0.1:8443"),
            upstreams: &upstreams,
            suffix: "2",
        };
        let registration = described.registration().unwrap();
        assert_eq!(registration["ID"], "web-proxy-2");
        assert_eq!(registration["Address"], "10.0.0.1");
        assert_eq!(registration["Proxy"]["LocalServicePort"], 8080);
        assert_eq!(registration["Proxy"]["Upstreams"][0]["LocalBindPort"], 8181);
        described.application = None;
        assert!(described.registration().is_err());
        described.application = Some("x");
        described.listen = Some("y");
        assert!(described.registration().is_err());
    }
}
