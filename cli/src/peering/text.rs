//! Text output of `weft peering`, with Consul's labels.

use serde_json::Value;
use weft_base::terminal::{printable_line, printable_lines};

use crate::output::{field_text, row};

/// The rows of `weft peering list`.
pub(super) fn list(peerings: &[Value]) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "Name",
        "State",
        "Imported Svcs",
        "Exported Svcs",
        "Meta",
    ])];
    rows.extend(peerings.iter().map(|peering| {
        vec![
            field_text(peering, "Name"),
            field_text(peering, "State"),
            count(&peering["StreamStatus"]["ImportedServices"]),
            count(&peering["StreamStatus"]["ExportedServices"]),
            metadata(peering).collect::<Vec<_>>().join(","),
        ]
    }));
    rows
}

fn count(list: &Value) -> String {
    list.as_array().map_or(0, Vec::len).to_string()
}

fn metadata(peering: &Value) -> impl Iterator<Item = String> {
    let pairs = peering["Meta"].as_object().into_iter().flatten();
    pairs.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
}

/// The output of `weft peering read`.
pub(super) fn peering(peering: &Value) -> String {
    let stream = &peering["StreamStatus"];
    let time = |name: &str| match field_text(stream, name) {
        at if at.is_empty() => "never".to_owned(),
        at => at,
    };
    let mut lines = vec![
        labelled("Name:", 14, &field_text(peering, "Name")),
        labelled("ID:", 14, &field_text(peering, "ID")),
        labelled("State:", 14, &field_text(peering, "State")),
    ];
    add_list(&mut lines, "Meta:", metadata(peering));
    lines.extend([
        String::new(),
        labelled("Peer ID:", 23, &field_text(peering, "PeerID")),
        labelled(
            "Peer Server Name:",
            23,
            &field_text(peering, "PeerServerName"),
        ),
        labelled("Peer CA Pems:", 23, &count(&peering["PeerCAPems"])),
    ]);
    let addresses = peering["PeerServerAddresses"].as_array();
    let addresses = addresses.into_iter().flatten().filter_map(Value::as_str);
    add_list(
        &mut lines,
        "Peer Server Addresses:",
        addresses.map(str::to_owned),
    );
    lines.extend([
        String::new(),
        format!("Imported Services: {}", count(&stream["ImportedServices"])),
        format!("Exported Services: {}", count(&stream["ExportedServices"])),
        String::new(),
        labelled("Last Heartbeat:", 19, &time("LastHeartbeat")),
        labelled("Last Send:", 19, &time("LastSend")),
        labelled("Last Receive:", 19, &time("LastReceive")),
    ]);
    let error = field_text(stream, "LastError");
    if !error.is_empty() {
        lines.push(labelled("Last Error:", 19, &error));
    }
    lines.extend([
        String::new(),
        format!("Create Index: {}", field_text(peering, "CreateIndex")),
        format!("Modify Index: {}", field_text(peering, "ModifyIndex")),
    ]);
    printable_lines(lines)
}

fn labelled(label: &str, width: usize, value: &str) -> String {
    format!("{label:<width$}{value}").trim_end().to_owned()
}

/// Adds a label with a line for each value; nothing if there are none.
fn add_list(lines: &mut Vec<String>, label: &str, values: impl Iterator<Item = String>) {
    let mut values = values.peekable();
    if values.peek().is_some() {
        lines.push(label.to_owned());
        lines.extend(values.map(|value| format!("    {value}")));
    }
}

/// The output of `weft peering doctor`: a line for each step.
pub(super) fn findings(steps: &[Value]) -> String {
    let mut text = String::new();
    for step in steps {
        let mark = if step["OK"] == true { "  ok" } else { "FAIL" };
        let parts = ["Step", "Detail"].map(|name| field_text(step, name));
        let parts = parts.iter().filter(|part| !part.is_empty());
        let parts: Vec<&str> = parts.map(String::as_str).collect();
        text.push_str(&format!("{mark}  {}", printable_line(&parts.join(": "))));
        let remedy = printable_line(&field_text(step, "Remedy"));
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
    fn a_peering_is_shown_with_consuls_labels() {
        let east = json!({
            "Name": "east", "ID": "1b", "State": "ACTIVE", "Meta": {"env": "test"}, "PeerID": "2c",
            "PeerServerAddresses": ["192.0.2.1:8503"],
            "StreamStatus": {"ImportedServices": ["db"], "ExportedServices": [], "LastHeartbeat": null},
            "CreateIndex": 8, "ModifyIndex": 9,
        });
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
            list(&[east])[1],
            ["east", "ACTIVE", "1", "0", "env=test"].map(str::to_owned)
        );
    }

    #[test]
    fn a_failed_step_has_its_remedy_in_its_line() {
        let steps = [
            json!({"Step": "DNS", "OK": true, "Detail": "", "Remedy": ""}),
            json!({"Step": "TCP", "OK": false, "Detail": "refused", "Remedy": "open port 8503"}),
        ];
        let expected = "  ok  DNS\nFAIL  TCP: refused; open port 8503\n";
        assert_eq!(findings(&steps), expected);
    }
}
