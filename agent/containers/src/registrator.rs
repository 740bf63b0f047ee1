//! Reads Registrator's `SERVICE_*` labels and variables.
//!
//! Source: Registrator docs, "Service Object". Only ports with a name become services, as with its flag `-explicit`.

use std::collections::BTreeMap;

use crate::container::RunningContainer;
use crate::labels::{LabelledService, list, service_name};

/// Variables with these words are no metadata, which every reader of the catalog sees.
const SECRET_WORDS: [&str; 5] = ["pass", "secret", "token", "key", "credential"];

/// One service for each port with a name.
pub(crate) fn parse(
    labels: &BTreeMap<String, String>,
    running: &RunningContainer,
) -> Result<Vec<LabelledService>, String> {
    let settings = running
        .variables
        .iter()
        .chain(labels)
        .filter_map(|(name, value)| {
            Some((name.strip_prefix("SERVICE_")?.to_ascii_lowercase(), value))
        });
    let (mut of_all, mut of_ports) = (BTreeMap::new(), BTreeMap::<u16, BTreeMap<_, _>>::new());
    for (name, value) in settings {
        match name
            .split_once('_')
            .and_then(|(port, name)| Some((port.parse().ok()?, name)))
        {
            Some((port, name)) => of_ports
                .entry(port)
                .or_default()
                .insert(name.to_owned(), value.clone()),
            None => of_all.insert(name, value.clone()),
        };
    }
    let has_published = running.ports.values().any(Option::is_some);
    let offered: Vec<u16> = running
        .ports
        .iter()
        .filter(|(_, outer)| outer.is_some() == has_published)
        .map(|(port, _)| *port)
        .collect();
    for port in &offered {
        of_ports.entry(*port).or_default();
    }
    let mut services = Vec::new();
    for (port, own) in of_ports {
        let shared_name = of_all.get("name").filter(|_| offered.contains(&port));
        let name = own.get("name").cloned().or_else(|| {
            shared_name.map(|name| {
                if offered.len() > 1 {
                    format!("{name}-{port}")
                } else {
                    name.clone()
                }
            })
        });
        let mut settings = of_all.clone();
        settings.extend(own);
        let Some(name) = name.filter(|_| !settings.contains_key("ignore")) else {
            continue;
        };
        let is_meta = |name: &str| {
            !["name", "id", "tags"].contains(&name)
                && !name.starts_with("check_")
                && !SECRET_WORDS.iter().any(|word| name.contains(word))
        };
        services.push(LabelledService {
            name: service_name("SERVICE_NAME", &name)?,
            id: settings.get("id").cloned(),
            port: Some(port),
            tags: list(settings.get("tags")),
            check_path: settings.get("check_http").cloned(),
            checks_port: settings.contains_key("check_tcp"),
            check_interval: settings.get("check_interval").cloned(),
            meta: settings
                .into_iter()
                .filter(|(name, _)| is_meta(name))
                .collect(),
            // Registrator knows no projects.
            is_shared: true,
            mesh: None,
        });
    }
    Ok(services)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::labels::written;

    #[test]
    fn each_port_with_a_name_is_a_service() {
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
