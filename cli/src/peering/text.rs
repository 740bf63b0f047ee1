//! Text output of `weft peering`, with Consul's labels.

use weft_api::mesh::peering::{PeeringDiagnosisEntry, PeeringEntry};
use weft_base::terminal::{printable_line, printable_lines};

use crate::output::row;

/// Builds the table rows for `weft peering list`.
pub(super) fn list(peerings: &[PeeringEntry], is_wide: bool) -> Vec<Vec<String>> {
    let mut header = row(["Name", "State", "Imported Svcs", "Exported Svcs", "Meta"]);
    if is_wide {
        header.extend(row(["Datacenter", "Last Heartbeat", "Last Error"]));
    }
    let mut rows = vec![header];
    for peering in peerings {
        let stream = &peering.stream_status;
        let mut cells = row([
            &peering.name,
            &peering.state,
            &stream.imported_services.len().to_string(),
            &stream.exported_services.len().to_string(),
            &metadata(peering).join(","),
        ]);
        if is_wide {
            cells.extend(row([
                &peering.remote.datacenter,
                time_or_never(&stream.last_heartbeat),
                &stream.last_error,
            ]));
        }
        rows.push(cells);
    }
    rows
}

fn metadata(peering: &PeeringEntry) -> Vec<String> {
    let pairs = peering.meta.iter();
    pairs.map(|(key, value)| format!("{key}={value}")).collect()
}

fn time_or_never(time: &str) -> &str {
    if time.is_empty() { "never" } else { time }
}

/// Formats the output of `weft peering read`.
pub(super) fn peering(peering: &PeeringEntry) -> String {
    let stream = &peering.stream_status;
    let mut lines = vec![
        labelled("Name:", 14, &peering.name),
        labelled("ID:", 14, &peering.id),
        labelled("State:", 14, &peering.state),
    ];
    add_list(&mut lines, "Meta:", &metadata(peering));
    lines.extend([
        String::new(),
        labelled("Peer ID:", 23, &peering.peer_id),
        labelled("Peer Server Name:", 23, &peering.peer_server_name),
        labelled("Peer CA Pems:", 23, &peering.peer_ca_pems.len().to_string()),
    ]);
    add_list(
        &mut lines,
        "Peer Server Addresses:",
        &peering.peer_server_addresses,
    );
    lines.extend([
        String::new(),
        format!("Imported Services: {}", stream.imported_services.len()),
        format!("Exported Services: {}", stream.exported_services.len()),
        String::new(),
        labelled("Last Heartbeat:", 19, time_or_never(&stream.last_heartbeat)),
        labelled("Last Send:", 19, time_or_never(&stream.last_send)),
        labelled("Last Receive:", 19, time_or_never(&stream.last_receive)),
    ]);
    if !stream.last_error.is_empty() {
        lines.push(labelled("Last Error:", 19, &stream.last_error));
    }
    lines.extend([
        String::new(),
        format!("Create Index: {}", peering.create_index),
        format!("Modify Index: {}", peering.modify_index),
    ]);
    printable_lines(lines)
}

fn labelled(label: &str, width: usize, value: &str) -> String {
    format!("{label:<width$}{value}").trim_end().to_owned()
}

/// Appends `label` followed by one indented line per value. Does nothing if `values` is empty.
fn add_list(lines: &mut Vec<String>, label: &str, values: &[String]) {
    if !values.is_empty() {
        lines.push(label.to_owned());
        lines.extend(values.iter().map(|value| format!("    {value}")));
    }
}

/// Formats the output of `weft peering doctor`, with one line per diagnostic step.
pub(super) fn findings(steps: &[PeeringDiagnosisEntry]) -> String {
    let mut text = String::new();
    for step in steps {
        let mark = if step.is_ok { "  ok" } else { "FAIL" };
        let parts = [&step.step, &step.detail];
        let parts = parts.into_iter().filter(|part| !part.is_empty());
        let parts: Vec<&str> = parts.map(String::as_str).collect();
        text.push_str(&format!("{mark}  {}", printable_line(&parts.join(": "))));
        let remedy = printable_line(&step.remedy);
        if !remedy.is_empty() {
            text.push_str(&format!("; {remedy}"));
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn peering_output_uses_consul_labels() {
        let east = json!({
            "Name": "east", "ID": "1b", "State": "ACTIVE", "Meta": {"env": "test"}, "PeerID": "2c",
            "PeerServerAddresses": ["192.0.2.1:8503"],
            "StreamStatus": {"ImportedServices": ["db"], "ExportedServices": [], "LastHeartbeat": null},
            "Remote": {"Datacenter": "dc2"}, "CreateIndex": 8, "ModifyIndex": 9,
        });
        let east = weft_api::decode(&east).unwrap();
        let text = peering(&east);
        for line in [
            "Name:         east",
            "Meta:",
            "    env=test",
            "Peer ID:               2c",
            "Peer CA Pems:          0",
            "    192.0.2.1:8503",
            "Imported Services: 1",
            "Last Heartbeat:    never",
            "Modify Index: 9",
        ] {
            assert!(text.lines().any(|other| other == line), "{line}\n{text}");
        }
        assert_eq!(
            list(std::slice::from_ref(&east), false)[1],
            ["east", "ACTIVE", "1", "0", "env=test"]
        );
        assert_eq!(list(&[east], true)[1][5..], ["dc2", "never", ""]);
    }

    #[test]
    fn doctor_prints_remedy_on_same_line_as_failed_step() {
        let steps = [
            json!({"Step": "DNS", "OK": true, "Detail": "", "Remedy": ""}),
            json!({"Step": "TCP", "OK": false, "Detail": "refused", "Remedy": "open port 8503"}),
        ];
        let expected = "  ok  DNS\nFAIL  TCP: refused; open port 8503\n";
        assert_eq!(
            findings(&steps.map(|step| weft_api::decode(&step).unwrap())),
            expected
        );
    }
}
