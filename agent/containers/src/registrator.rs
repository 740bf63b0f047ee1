//! Parses Registrator's `SERVICE_*` labels and environment variables.
//!
//! Only named ports become services, as with Registrator's `-explicit` flag. See "Service Object" in the Registrator
//! documentation.

use std::collections::{BTreeMap, BTreeSet};

use crate::container::{ExposedPorts, RunningContainer};
use crate::labels::{LabelledChecks, LabelledService, list, service_name};
use crate::secrets;

/// Settings keyed by lowercase name, without the `SERVICE_` prefix and the port.
type RegistratorSettings = BTreeMap<String, String>;

/// Returns one service for each named port.
pub(crate) fn parse(
    labels: &BTreeMap<String, String>,
    running: &RunningContainer,
) -> Result<Vec<LabelledService>, String> {
    let mut of_all = RegistratorSettings::new();
    let mut of_ports = BTreeMap::<u16, RegistratorSettings>::new();
    for (whole, value) in running.variables.iter().chain(labels) {
        let Some(name) = whole.strip_prefix("SERVICE_").map(str::to_ascii_lowercase) else {
            continue;
        };
        let (settings, name) = match name
            .split_once('_')
            .and_then(|(port, name)| Some((port.parse().ok()?, name)))
        {
            Some((port, name)) => (of_ports.entry(port).or_default(), name),
            None => (&mut of_all, name.as_str()),
        };
        let is_known =
            ["name", "id", "tags", "ignore"].contains(&name) || name.starts_with("check_");
        if is_known || secrets::is_metadata(name, value, labels.get(whole) != Some(value)) {
            settings.insert(name.to_owned(), value.clone());
        }
    }
    let tcp = offered(&running.ports);
    let udp = offered(&running.udp_ports);
    let mut ports: BTreeSet<_> = tcp
        .iter()
        .map(|port| (false, *port))
        .chain(udp.iter().map(|port| (true, *port)))
        .collect();
    ports.extend(of_ports.keys().map(|port| {
        (
            running.udp_ports.contains_key(port) && !running.ports.contains_key(port),
            *port,
        )
    }));
    let mut services = Vec::new();
    for (is_udp, port) in ports {
        let mut settings = of_all.clone();
        // UDP ports do not change the names of the TCP ports.
        let named = if is_udp { &tcp | &udp } else { tcp.clone() };
        if let Some(name) = settings.remove("name").filter(|_| named.contains(&port)) {
            settings.insert(
                "name".to_owned(),
                if named.len() > 1 {
                    format!("{name}-{port}")
                } else {
                    name
                },
            );
        }
        settings.extend(of_ports.get(&port).cloned().unwrap_or_default());
        if let Some(name) = settings
            .remove("name")
            .filter(|_| !settings.contains_key("ignore"))
        {
            services.push(service(
                service_name("SERVICE_NAME", &name)?,
                port,
                is_udp,
                settings,
            ));
        }
    }
    Ok(services)
}

/// Returns the published ports, or all exposed ports if no port is published.
fn offered(ports: &ExposedPorts) -> BTreeSet<u16> {
    let has_published = ports.values().any(Option::is_some);
    ports
        .iter()
        .filter(|(_, outer)| outer.is_some() == has_published)
        .map(|(port, _)| *port)
        .collect()
}

fn service(
    name: String,
    port: u16,
    is_udp: bool,
    mut settings: RegistratorSettings,
) -> LabelledService {
    let checks = LabelledChecks {
        http_path: settings.remove("check_http"),
        https_path: settings.remove("check_https"),
        skips_verification: settings
            .remove("check_tls_skip_verify")
            .is_some_and(|value| value != "false"),
        has_tcp: settings.remove("check_tcp").is_some(),
        interval: settings.remove("check_interval"),
        timeout: settings.remove("check_timeout"),
    };
    let unknown = settings.extract_if(.., |name, _| name.starts_with("check_"));
    let warnings = unknown
        .map(|(name, _)| {
            format!(
                "Registrator's {} has no effect: use a HEALTHCHECK",
                name.to_ascii_uppercase()
            )
        })
        .collect();
    let mut tags = list(settings.remove("tags").as_ref());
    tags.extend(is_udp.then(|| "udp".to_owned()));
    LabelledService {
        scope: None,
        name,
        id: settings.remove("id"),
        port: Some(port),
        tags,
        is_udp,
        checks: if is_udp {
            LabelledChecks::default()
        } else {
            checks
        },
        warnings,
        meta: settings,
        // Registrator has no concept of projects.
        is_shared: true,
        mesh: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::labels::written;

    #[test]
    fn application_settings_and_secrets_are_excluded_from_metadata() {
        let running = RunningContainer {
            variables: written(
                "SERVICE_NAME=orders SERVICE_DATABASE_URL=postgres://a:b@db SERVICE_DB_PW=x SERVICE_80_DSN=y SERVICE_CLUSTER=a:b@c SERVICE_ZONE=a",
            ),
            ports: [(80, None)].into(),
            ..RunningContainer::default()
        };
        let service = parse(
            &written("SERVICE_COLOUR=red SERVICE_QUEUE=amqp://a:b@mq"),
            &running,
        )
        .unwrap()
        .remove(0);
        assert_eq!(Vec::from_iter(service.meta.keys()), ["colour", "zone"]);
    }

    #[test]
    fn each_named_port_becomes_separate_service() {
        for (variables, ports, expected) in [
            (
                "SERVICE_NAME=web SERVICE_REGION=eu SERVICE_PASSWORD=x",
                &[80][..],
                "web:80 region",
            ),
            ("SERVICE_NAME=web", &[80, 443], "web-80:80 web-443:443"),
            (
                "SERVICE_NAME=web SERVICE_443_IGNORE=1 SERVICE_80_NAME=http",
                &[80, 443],
                "http:80",
            ),
            ("SERVICE_9000_NAME=admin", &[80], "admin:9000"),
            ("SERVICE_TAGS=a", &[80], ""),
        ] {
            let running = RunningContainer {
                variables: written(variables),
                ports: ports.iter().map(|port| (*port, None)).collect(),
                ..RunningContainer::default()
            };
            let services = parse(&BTreeMap::new(), &running).unwrap().into_iter();
            let words: Vec<_> = services
                .flat_map(|service| {
                    [format!("{}:{}", service.name, service.port.unwrap())]
                        .into_iter()
                        .chain(service.meta.into_keys())
                })
                .collect();
            assert_eq!(words.join(" "), expected);
        }
    }
}
