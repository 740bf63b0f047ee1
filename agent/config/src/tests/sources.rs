//! Tests for reading files, flags and environment variables, and for their precedence.

use super::{load_files, machine};
use crate::runtime::MinimumLogLevel;
use crate::{ConfigSources, FlagSetting, load};

#[test]
fn later_sources_override_scalars_and_extend_lists_and_maps() {
    let files = [
        (
            "1.hcl",
            "datacenter = \"one\" retry_join = [\"a\"] ports { http = 1500 dns = 1600 } node_meta { a = 1 }\nlog_level = \"warn\"",
        ),
        (
            "2.json",
            r#"{"datacenter": "two", "retry_join": ["b"], "ports": {"http": 2500}, "node_meta": {"b": "2"}}"#,
        ),
        ("ignored.txt", "not configuration"),
    ];
    let (result, _) = load_files(
        &files,
        &[
            ("data_dir", "/d"),
            ("retry_join", "c"),
            ("log_level", "trace"),
            ("node_meta", "c:3:4"),
        ],
    );
    let config = result.unwrap();
    assert_eq!(config.datacenter, "two");
    assert_eq!(config.join.retry_join, ["a", "b", "c"]);
    assert_eq!(
        (
            config.network.http[0].to_string(),
            config.network.dns[0].port()
        ),
        ("127.0.0.1:2500".into(), 1600)
    );
    assert_eq!(config.log.level, MinimumLogLevel::Trace);
    let meta: Vec<_> = config
        .node
        .meta
        .iter()
        .map(|(k, v)| format!("{k}={v}"))
        .collect();
    assert_eq!(meta, ["a=1", "b=2", "c=3:4"]);
}

#[test]
fn flags_override_environment_which_overrides_hcl_flags() {
    let env = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let request = ConfigSources {
        hcl: vec![
            "datacenter = \"hcl\" domain = \"hcl\" node_name = \"hcl\" data_dir = \"/hcl\"".into(),
        ],
        env: vec![
            env(
                "CONSUL_LOCAL_CONFIG",
                r#"{"domain": "env", "node_name": "env"}"#,
            ),
            env("CONSUL_DATA_DIR", "/env"),
            env("WEFT_PORTS_HTTP", "9500"),
            env("WEFT_RETRY_JOIN", "a, b"),
            env("CONSUL_CLIENT_INTERFACE", "lo"),
            env("WEFT_HTTP_ADDR", "ignored"),
        ],
        flags: vec![FlagSetting {
            name: "-node".into(),
            key: "node_name",
            value: "flag".into(),
        }],
        ..ConfigSources::default()
    };
    let config = load(&request, &machine()).unwrap();
    assert_eq!(
        (
            config.datacenter.as_str(),
            config.domain.as_str(),
            config.node.name.as_str()
        ),
        ("hcl", "env", "flag")
    );
    assert_eq!(
        (config.data_dir, config.network.http[0].to_string()),
        (Some("/env".into()), "127.0.0.1:9500".into())
    );
    assert_eq!(config.join.retry_join, ["a", "b"]);
}

#[test]
fn files_with_bom_utf16_and_crlf_are_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let write =
        |name: &str, bytes: &[u8]| std::fs::write(directory.path().join(name), bytes).unwrap();
    let utf16 = |text: &str| -> Vec<u8> {
        let units = std::iter::once(0xfeff).chain(text.encode_utf16());
        units.flat_map(u16::to_le_bytes).collect()
    };
    write("1.HCL", b"\xef\xbb\xbf# first\r\ndata_dir = \"/d\"\r\n");
    write(
        "2.Json",
        &utf16("{\r\n  \"datacenter\": \"zo\u{eb}\"\r\n}\r\n"),
    );
    write("3.hcl", &utf16("datacenter = \"two\"\r\n"));
    write("4.json", b"");
    let request = ConfigSources {
        paths: vec![directory.path().into()],
        ..ConfigSources::default()
    };
    let config = load(&request, &machine()).unwrap();
    assert_eq!(config.datacenter, "two");
    let mut warnings = config.warnings.iter();
    assert!(warnings.any(|one| one.message.ends_with("4.json is empty: it sets nothing")));

    write("5.hcl", b"# ok\ndatacenter = \"zo\xeb\"\n");
    let problems = load(&request, &machine()).unwrap_err().to_string();
    assert!(
        problems.contains("5.hcl: line 2 has the byte 0xEB"),
        "{problems}"
    );
}

#[test]
fn skipped_files_that_look_like_config_produce_warning() {
    let directory = tempfile::tempdir().unwrap();
    let acl = "# Access control\nacl { enabled = true }";
    for name in ["conf.d", "tls", "..data"] {
        std::fs::create_dir(directory.path().join(name)).unwrap();
    }
    for (name, text) in [
        ("agent.hcl", "data_dir = \"/d\" bind_addr = \"127.0.0.1\""),
        ("acl.yaml", "acl:\n  enabled: true"),
        ("acl.hcl.txt", acl),
        ("acl.hlc", acl),
        ("conf.d/acl.hcl", acl),
        ("..data/acl.hcl", acl),
        ("tls/ca.pem", "-----BEGIN CERTIFICATE-----"),
        ("agent.conf.pem", "-----BEGIN CERTIFICATE-----"),
        ("weft.env", "server=true"),
        (".env", "server=true"),
        ("token", "0f6d3c1e"),
        ("README", "server settings are in agent.hcl"),
    ] {
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    weft_base::platform::create_symlink("missing".as_ref(), &directory.path().join("tls.hcl"))
        .unwrap();
    let request = ConfigSources {
        paths: vec![directory.path().into()],
        ..ConfigSources::default()
    };
    let config = load(&request, &machine()).unwrap();
    let prefix = format!("skipped {}/", directory.path().display());
    let warnings = config.warnings.iter();
    let warnings: Vec<_> = warnings
        .map(|warning| warning.message.replace(&prefix, ""))
        .collect();
    let expected = [
        "acl.hcl.txt: only .hcl and .json files are read",
        "acl.hlc: only .hcl and .json files are read",
        "acl.yaml: only .hcl and .json files are read",
        "conf.d: subdirectories are not read",
        "tls.hcl: it is a broken link or not a regular file",
    ];
    assert_eq!(warnings, expected);
    assert!(!config.acl.enabled);
}

#[test]
fn misspelled_env_var_warns_and_gossip_key_allows_trailing_newline() {
    let env = [
        ("WEFT_DATA_DIR", "/d"),
        ("WEFT_BIND_ADDR", "127.0.0.1"),
        (
            "WEFT_ENCRYPT",
            "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=\n",
        ),
        ("WEFT_ACL_ENABLD", "true"),
        ("WEFT_HTTP_ADDR", "127.0.0.1:8500"),
        ("WEFT_SERVER_PORT", "tcp://10.0.0.1:8500"),
    ];
    let request = ConfigSources {
        env: env
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        ..ConfigSources::default()
    };
    let config = load(&request, &machine()).unwrap();
    let warnings: Vec<_> = config
        .warnings
        .iter()
        .map(|warning| &warning.message)
        .collect();
    let expected = "the variable WEFT_ACL_ENABLD has no effect; did you mean WEFT_ACL_ENABLED?";
    assert_eq!(warnings, [expected]);
    assert!(config.gossip.key.is_some());
}
