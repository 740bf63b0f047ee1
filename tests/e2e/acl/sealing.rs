//! Tests that a sealing key encrypts all secrets in the data directory, and that the key can be rotated.

use std::path::Path;

use weft_harness::World;
use weft_identity::files;

const GOSSIP_KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
const AGENT_TOKEN: &str = "5ea1ed00-7007-4a11-8bad-c0ffee000001";

/// Returns the sorted names of the files that contain a secret in plaintext.
fn files_with_plaintext_secrets(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_with_plaintext_secrets(&path));
        } else if path.is_file() {
            // Ignore read errors, because a running agent may have just deleted the file.
            let bytes = std::fs::read(&path).unwrap_or_default();
            let text = String::from_utf8_lossy(&bytes);
            let secrets = [GOSSIP_KEY, AGENT_TOKEN, "PRIVATE KEY"];
            if secrets.iter().any(|secret| text.contains(secret)) {
                found.push(path.file_name().unwrap().to_string_lossy().into_owned());
            }
        }
    }
    found.sort();
    found
}

#[test]
fn sealing_key_encrypts_all_secrets_in_data_directory() {
    let w = World::plain(1).with("-hcl=acl { enable_token_persistence = true }");
    let data_dir = w.data_dir(1);
    let key_file = w.path("sealing-key");
    // Create the plaintext files that Consul and earlier weft versions leave in the data directory.
    files::create_directory(&data_dir.join("serf"), 0o700).unwrap();
    for (file, text) in [
        ("serf/local.keyring", format!("[\"{GOSSIP_KEY}\"]")),
        (
            "acl-tokens.json",
            format!("{{\"agent\":\"{AGENT_TOKEN}\"}}"),
        ),
    ] {
        files::write(&data_dir.join(file), text.as_bytes(), 0o600).unwrap();
    }
    let mut w = w.start();
    w.at(1).kv_put("color", "red");
    let all = [
        "acl-tokens.json",
        "local.keyring",
        "remote.keyring",
        "sealing-key.pem",
        "server-key.pem",
    ];
    assert_eq!(files_with_plaintext_secrets(&data_dir), all);

    let use_keys = |keys: &str| files::write(&key_file, keys.as_bytes(), 0o600).unwrap();
    let old = "o".repeat(40);
    let new = "n".repeat(40);
    w.kill(1);
    w.argument(
        1,
        format!("-hcl=sealing_key_file = \"{}\"", key_file.display()),
    );
    use_keys(&old);
    w.restart(1);
    assert_eq!(files_with_plaintext_secrets(&data_dir), [""; 0]);
    assert_eq!(w.at(1).kv_get("color", "").as_deref(), Some("red"));

    // With the wrong sealing key, startup must fail instead of generating a new identity.
    w.kill(1);
    use_keys(&new);
    let (status, text) = w.run_to_end(1);
    assert!(!status.success(), "{text}");
    assert!(
        text.contains("sealing.other_key") && text.contains("server-key.pem is encrypted"),
        "{text}"
    );

    // Key rotation requires the old key for one more startup.
    for keys in [format!("{new}\n{old}\n"), new.clone()] {
        use_keys(&keys);
        w.restart(1);
        assert_eq!(files_with_plaintext_secrets(&data_dir), [""; 0]);
        assert_eq!(w.at(1).kv_get("color", "").as_deref(), Some("red"));
        w.kill(1);
    }

    use_keys(&format!("none\n{new}\n"));
    w.restart(1);
    assert_eq!(files_with_plaintext_secrets(&data_dir), all);
}
