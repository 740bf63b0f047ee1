use super::*;

fn machine() -> Vec<InterfaceAddress> {
    let one = |name: &str, address: &str, prefix, default| InterfaceAddress {
        name: name.into(),
        address: address.parse().unwrap(),
        prefix,
        up: true,
        link_flags: if name == "lo" { 8 } else { 2 },
        has_default_route: default,
    };
    vec![
        one("lo", "127.0.0.1", 8, false),
        one("lo", "::1", 128, false),
        one("docker0", "172.17.0.1", 16, false),
        one("eth0", "10.0.0.7", 24, true),
        one("eth0", "fe80::1", 64, false),
        one("eth1", "198.19.0.9", 15, false),
        one("eth2", "8.8.4.4", 29, false),
        one("eth2", "2a00::4", 64, true),
    ]
}

#[track_caller]
fn check(template: &str, expected: Result<&str, &str>) {
    let got = expand(template, &machine());
    assert_eq!(
        got.as_deref().map_err(String::as_str),
        expected,
        "{template}"
    );
}

#[test]
fn templates_evaluate_as_documented() {
    for (template, expected) in [
        ("10.1.2.3", "10.1.2.3"),
        ("{{ GetPrivateIP }}", "10.0.0.7"),
        ("{{GetPublicIP}}", "2a00::4"),
        (r#"{{ GetInterfaceIP "eth0" }}"#, "10.0.0.7"),
        (r#"{{ GetInterfaceIPs "eth0" }}"#, "10.0.0.7"),
        (r#"{{ GetInterfaceIP "nope" }}"#, ""),
        (
            r#"127.0.0.1 {{ GetInterfaceIP "docker0" }}"#,
            "127.0.0.1 172.17.0.1",
        ),
        (
            r#"{{ GetAllInterfaces | include "name" "^eth" | include "type" "IPv4" | join "address" " " }}"#,
            "10.0.0.7 198.19.0.9 8.8.4.4",
        ),
        (
            r#"{{ GetAllInterfaces | include "network" "10.0.0.0/8|172.16.0.0/12" | join "name" "," }}"#,
            "docker0,eth0",
        ),
        (
            r#"{{ GetAllInterfaces | exclude "flags" "loopback" | sort "-address" | limit 1 | attr "address" }}"#,
            "fe80::1",
        ),
        (
            r#"{{ GetPrivateInterfaces | sort "size" | join "name" " " }}"#,
            "eth1 docker0 eth0",
        ),
        (
            r#"{{ GetPrivateInterfaces | sort "-size" | join "name" " " }}"#,
            "eth0 docker0 eth1",
        ),
        (
            r#"{{ GetPrivateInterfaces | join "name" " " }}"#,
            "eth0 eth1 docker0",
        ),
        (
            r#"{{ GetPrivateInterfaces | include "rfc" "1918" | offset 1 | attr "name" }}"#,
            "docker0",
        ),
        (
            r#"{{ GetAllInterfaces | unique "name" | join "name" "/" }}"#,
            "lo/docker0/eth0/eth1/eth2",
        ),
        (
            r#"{{ GetDefaultInterfaces | include "type" "ipv4" | attr "address" }}"#,
            "10.0.0.7",
        ),
        (
            r#"{{ GetAllInterfaces | include "size" "/29" | attr "address" }}"#,
            "8.8.4.4",
        ),
        (
            r#"{{ GetAllInterfaces | include "name" "nope" | attr "address" }}"#,
            "",
        ),
    ] {
        check(template, Ok(expected));
    }
}

#[test]
fn errors_identify_invalid_part_of_template() {
    for (template, expected) in [
        ("{{ GetPrivateIP", "\"{{\" is not closed with \"}}\""),
        ("{{ }}", "the template is empty"),
        (
            "{{ GetIt }}",
            "GetIt is not a function that lists interfaces, such as GetPrivateIP",
        ),
        (
            "{{ GetAllInterfaces }}",
            "the template ends in a list of interfaces; add: | attr \"address\"",
        ),
        (
            "{{ GetPrivateIP | limit 1 }}",
            "limit requires a list of interfaces, but its input is text",
        ),
        (
            r#"{{ GetAllInterfaces | include "name" "(" }}"#,
            "\"(\" is not a regular expression",
        ),
        (
            r#"{{ GetAllInterfaces | include "color" "red" }}"#,
            "\"color\" is not a selector; valid selectors: name, type, network, rfc, flags, size, address",
        ),
        (
            r#"{{ GetAllInterfaces | sort "color" }}"#,
            "\"color\" is not a sort key; valid sort keys: default, size, address, name, type, private",
        ),
        (
            r#"{{ GetAllInterfaces | limit "many" }}"#,
            "limit requires a number",
        ),
    ] {
        check(template, Err(expected));
    }
}

#[test]
fn control_structures_and_variables_work_as_in_go() {
    for (template, expected) in [
        (
            r#"{{ range GetPrivateInterfaces }}{{ Attr "name" . }} {{ end }}"#,
            "eth0 eth1 docker0",
        ),
        (
            r#"{{ with $all := GetAllInterfaces | include "name" "eth1" -}} {{- range $i, $one := $all }}{{ $i }}:{{ $one.Name }}{{ end }}{{ end }}"#,
            "0:eth1",
        ),
        (
            r#"{{ $ip := GetInterfaceIP "nope" }}{{ if $ip }}{{ $ip }}{{ else }}127.0.0.1{{ end }}"#,
            "127.0.0.1",
        ),
        (
            r#"{{ if eq (len GetPublicInterfaces) 0 }}a{{ else if GetPublicIP }}b{{ end }}"#,
            "b",
        ),
        (
            r#"{{ attr "address" (index (. | include "name" "eth0") 0) }}{{/* a comment */}}"#,
            "10.0.0.7",
        ),
        (
            r#"{{ or (GetInterfaceIP "nope") GetPrivateIP | printf "%s:8301" }}"#,
            "10.0.0.7:8301",
        ),
    ] {
        check(template, Ok(expected));
    }
}

#[test]
fn attributes_and_arithmetic_match_go_sockaddr() {
    for (rest, expected) in [
        (r#"attr "network""#, "10.0.0.0"),
        (r#"attr "size""#, "256"),
        (r#"attr "string""#, "10.0.0.7/24"),
        (r#"attr "netmask""#, "255.255.255.0"),
        (r#"attr "last_usable""#, "10.0.0.254"),
        (r#"attr "hex""#, "0a000007"),
        (r#"attr "flags""#, "up|broadcast"),
        (r#"math "address" "+256" | attr "address""#, "10.0.1.7"),
        (r#"math "network" "+2" | attr "address""#, "10.0.0.2"),
        (r#"math "network" "-2" | attr "address""#, "10.0.0.254"),
        (r#"math "mask" "16" | attr "string""#, "10.0.0.0/16"),
        (r#"offset -1 | attr "address""#, "fe80::1"),
        (r#"include "type" "unix|ipv6" | attr "address""#, "fe80::1"),
        (
            r#"include "rfcs" "1918" | include "flags" "broadcast" | attr "name""#,
            "eth0",
        ),
    ] {
        check(
            &format!(r#"{{{{ GetAllInterfaces | include "name" "eth0" | {rest} }}}}"#),
            Ok(expected),
        );
    }
}

#[test]
fn deeply_nested_loops_hit_step_limit() {
    let template = "{{range $}}".repeat(12) + &"{{end}}".repeat(12);
    check(
        &template,
        Err("the template exceeds the limit on evaluation steps"),
    );
}
