use weft_base::ShellCommand;

use super::*;

#[test]
fn command_tree_passes_clap_debug_asserts() {
    command().debug_assert();
}

fn parsed(line: &str) -> Result<TopLevelCommand, String> {
    let argv = line.split_whitespace().map(str::to_owned).collect();
    parse(argv).map_err(|error| error.to_string())
}

#[test]
fn valid_consul_command_lines_parse_and_invalid_lines_fail() {
    for line in [
        "weft agent -dev",
        "consul agent -dev -client 0.0.0.0 -log-level=err",
        "weft agent -server -bootstrap-expect=3 -data-dir=/d -bind 127.0.0.2 -retry-join=127.0.0.1 -retry-join 127.0.0.3",
        "weft agent -config-file a.hcl -config-dir=b -http-port=-1 -https-port 8501 -server=false -ui",
        "weft agent -check_output_max_size=100 -node-meta a:b -recursor=9.9.9.9 -hcl=a=1",
        "weft kv put -cas -modify-index=3 -flags=7 k v",
        "weft kv put k -v",
        "weft kv get -recurse",
        "weft kv get -keys -separator=/ a/",
        "weft kv delete -recurse a",
        "weft members -status=alive -detailed",
        "weft members -format=json",
        "weft catalog nodes -node-meta=a=b -service web",
        "weft operator raft list-peers -stale",
        "weft operator raft remove-peer -id=x",
        "weft operator autopilot set-config -cleanup-dead-servers=false",
        "weft config write -cas -modify-index=3 -",
        "weft config read -kind service-defaults -name=web",
        "weft config list -kind=mesh",
        "weft config delete -kind service-router -name web -cas -modify-index 4",
        "weft operator autopilot state -format=json",
        "weft operator usage instances",
        "consul namespace create -name team-1 -description d -meta a=b -show-meta -format=pretty",
        "consul namespace read -meta team-1",
        "weft maint",
        "weft monitor -log-level=debug -log-json",
        "weft maint -enable -reason=kernel -service web-1",
        "weft snapshot save -token=t f.snap",
        "weft lock -n 2 -try=1s p/x echo -n hi",
        "weft lock -shell=false -child-exit-code p ls",
        "weft services register -name=web -tag=a -tag=b -tagged-address=lan=1.2.3.4:5",
        "weft tls cert create -server -additional-ipaddress=10.0.0.1",
        "weft validate -quiet a b",
        "weft session create -ttl=30s",
        "weft force-leave -prune n",
        "weft keyring -list -local-only -relay-factor=3",
        "weft keyring -install a",
        "weft keyring -use=a",
        "weft members -why",
        "weft join -wan a b",
        "weft version -format=json",
        "consul acl bootstrap -format=json",
        "consul acl token create -description x -policy-id b52fc3de-5 -policy-name kv -role-id c6 -role-name db \
         -service-identity web -service-identity db:east,west -node-identity n1:dc1 -expires-ttl 1h -local -meta",
        "consul acl token create -templated-policy builtin/service -var name:web -accessor a -secret s",
        "consul acl token update -accessor-id abcd -description x -merge-policies -merge-roles -policy-name kv",
        "consul acl token update -id abcd -append-policy-id b5 -append-role-name db -replace-templated-policy builtin/dns",
        "consul acl token read -self -format json",
        "consul acl token clone -accessor-id anonymous -description x",
        "consul acl policy create -name kv -rules - -valid-datacenter dc1 -valid-datacenter dc2",
        "consul acl policy update -id 35 -name kv-2 -rules @rules.hcl -no-merge",
        "consul acl role update -id 35 -name ops -policy-name kv -no-merge",
        "consul acl auth-method create -type kubernetes -name k8s -kubernetes-host https://a:8443 -kubernetes-ca-cert @ca \
         -kubernetes-service-account-jwt ey",
        "consul acl binding-rule create -method k8s -bind-type service -bind-name x -selector a==b -bind-vars name=x",
        "consul acl templated-policy preview -name builtin/service -var name:api",
        "consul acl set-agent-token -token t agent secret",
        "consul login -type=oidc -method m -token-sink-file f -meta a=b -oidc-callback-listen-addr=127.0.0.1:9",
        "consul logout",
        "consul peering generate-token -name west -meta a=b -server-external-addresses 192.0.2.1:8503,192.0.2.2:8503",
        "consul peering establish -name east -peering-token abc -meta a=b",
        "consul peering exported-services -name west -format=json",
        "consul services export -name=web -consumer-peers=east,west",
    ] {
        if let Err(error) = parsed(line) {
            panic!("{line}\n{error}");
        }
    }
    for line in [
        "weft",
        "weft nonsense",
        "weft kv",
        "weft kv put",
        "weft agent -nonsense",
        "weft lock p",
        "weft members -format=xml",
        "weft agent extra",
        "weft acl token read",
        "weft acl token read -self -accessor-id=a",
        "weft acl token update -accessor-id=a -policy-id=b -append-policy-id=c",
        "weft acl policy delete",
        "weft acl set-agent-token boss secret",
        "weft acl why",
        "weft login",
    ] {
        assert!(parsed(line).is_err(), "{line}");
    }
}

#[test]
fn agent_flags_map_to_settings_in_command_line_order() {
    let line = "weft agent -config-dir=1 -config-file 2 -config-dir 3 -retry-join=a -retry-join b -http-port -1 -server=false -dev -encrypt -x";
    let Ok(TopLevelCommand::Agent(args)) = parsed(line) else {
        panic!("{line}")
    };
    let debug = format!("{args:?}");
    assert!(debug.contains(r#"paths: ["1", "2", "3"]"#), "{debug}");
    for expected in [
        r#"FlagSetting { name: "-retry-join", key: "retry_join", value: "a" }, FlagSetting { name: "-retry-join", key: "retry_join", value: "b" }"#,
        r#"FlagSetting { name: "-http-port", key: "ports.http", value: "-1" }"#,
        r#"FlagSetting { name: "-server", key: "server", value: "false" }"#,
        r#"FlagSetting { name: "-encrypt", key: "encrypt", value: "-x" }"#,
    ] {
        assert!(debug.contains(expected), "{expected}\n{debug}");
    }
    assert!(
        !debug.contains("-bootstrap"),
        "a switch that was not named must not set anything: {debug}"
    );
}

#[test]
fn every_agent_flag_sets_known_config_key() {
    let argv = |extra: &[String]| {
        ["weft", "agent"]
            .iter()
            .map(|s| (*s).to_owned())
            .chain(extra.iter().cloned())
            .collect::<Vec<_>>()
    };
    let agent = command();
    let agent = agent.find_subcommand("agent").unwrap();
    for arg in agent
        .get_arguments()
        .filter_map(clap::Arg::get_long)
        .filter(|l| {
            !matches!(
                *l,
                "help" | "config-file" | "config-dir" | "config-format" | "hcl" | "dev"
            )
        })
    {
        let Ok(TopLevelCommand::Agent(args)) = parse(argv(&[format!("-{arg}=1")])) else {
            panic!("{arg}")
        };
        let text = agent::start(args)
            .err()
            .map(|failure| format!("{failure:?}"))
            .unwrap_or_default();
        assert!(!text.contains("WFT2004"), "{arg}: {text}");
    }
}

/// Calls `visit` for every subcommand, passing its path without the leading `weft`.
fn each_command(visit: &mut dyn FnMut(&clap::Command, &str)) {
    fn visit_subcommands(
        command: &clap::Command,
        path: &str,
        visit: &mut dyn FnMut(&clap::Command, &str),
    ) {
        for sub in command.get_subcommands() {
            let path = format!("{path} {}", sub.get_name());
            visit(sub, path.trim());
            visit_subcommands(sub, &path, visit);
        }
    }
    visit_subcommands(&command(), "", visit);
}

fn examples(command: &clap::Command) -> Vec<String> {
    let help = command.get_after_help().map(ToString::to_string);
    let help = help.unwrap_or_default();
    let (_, examples) = help.split_once("Examples:\n").unwrap_or_default();
    examples
        .lines()
        .map(|line| line.trim().to_owned())
        .collect()
}

/// Splits a shell line into commands and their arguments, dropping redirections.
fn simple_commands(line: &str) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut rest = line.chars().peekable();
    let mut quote = None;
    while let Some(c) = rest.next() {
        match c {
            '$' if quote != Some('\'') && rest.peek() == Some(&'(') => {
                let inner: String = rest.by_ref().skip(1).take_while(|c| *c != ')').collect();
                all.extend(simple_commands(&inner));
                word.get_or_insert_default().push_str("substituted");
            }
            c if quote == Some(c) => quote = None,
            '\'' | '"' if quote.is_none() => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            c if quote.is_some() => word.get_or_insert_default().push(c),
            ' ' => words.extend(word.take()),
            '|' | '&' | ';' => {
                words.extend(word.take());
                all.push(std::mem::take(&mut words));
            }
            '<' | '>' => {
                words.extend(word.take());
                while rest.next_if(|c| *c == ' ').is_some() {}
                while rest.next_if(|c| *c != ' ').is_some() {}
            }
            c => word.get_or_insert_default().push(c),
        }
    }
    assert!(quote.is_none(), "an open quote in {line}");
    words.extend(word);
    all.push(words);
    all.retain(|words| !words.is_empty());
    all
}

#[test]
fn shell_line_is_split_into_commands_and_arguments() {
    let divided = simple_commands(r#"echo 'a "b"' | weft x "$(weft y -z)" < in > out && weft w"#);
    let expected: [&[&str]; 4] = [
        &["echo", "a \"b\""],
        &["weft", "y", "-z"],
        &["weft", "x", "substituted"],
        &["weft", "w"],
    ];
    assert_eq!(divided, expected);
}

#[test]
fn every_command_has_at_least_two_valid_examples() {
    each_command(&mut |command, path| {
        let examples = examples(command);
        assert!(
            examples.len() >= 2,
            "{path} has {} examples",
            examples.len()
        );
        for example in examples {
            let ours = simple_commands(&example).into_iter();
            let ours: Vec<_> = ours.filter(|words| words[0] == "weft").collect();
            assert!(!ours.is_empty(), "{path}: {example}");
            for words in ours {
                // clap reports a request for help as an error.
                if let Err(error) = parse(words)
                    && error.kind() != ErrorKind::DisplayHelp
                {
                    panic!("{path}: {example}\n{error}");
                }
            }
        }
    });
}

#[test]
fn json_output_flag_is_detected_only_in_weft_arguments() {
    let wants = |line: &str| {
        let argv = line.split_whitespace().map(str::to_owned).collect();
        requested_style(&argv::normalize_flags(&built_command(), argv)) == OutputStyle::Json
    };
    for line in [
        "weft kv get -o json a",
        "weft kv get a -o=json",
        "weft members -format json",
        "weft members --output=json",
        "weft lock -o json p ls",
    ] {
        assert!(wants(line), "{line}");
    }
    for line in [
        "weft kv get a",
        "weft lock p kubectl get pods -o json",
        "weft watch -type=nodes jq -o json",
        "weft kv put -- -o json",
    ] {
        assert!(!wants(line), "{line}");
    }
}

#[test]
fn commands_support_output_flag_with_known_exceptions() {
    let mut without = Vec::new();
    each_command(&mut |command, path| {
        let form = command
            .get_arguments()
            .any(|arg| arg.get_short() == Some('o'));
        if !command.has_subcommands() && !form {
            without.push(path.to_owned());
        }
    });
    assert_eq!(
        without,
        ["agent", "capture", "completion", "help", "man", "proxy run"]
    );
}

#[test]
fn flag_in_place_of_missing_value_is_rejected() {
    for line in [
        "weft kv put k -stale",
        "weft kv put k -flags=3",
        "weft kv put -cas k -token t",
        "weft kv put k -o json",
        "weft kv put k -release",
    ] {
        let error = parsed(line).err().unwrap_or_default();
        assert!(error.contains("but not by a value"), "{line}: {error}");
    }
    let error = parsed("weft maint -enable -reason -service=web")
        .err()
        .unwrap_or_default();
    assert!(
        error.contains("a value is required for '--reason"),
        "{error}"
    );
    for line in [
        "weft kv put -stale k",
        "weft kv put k v -stale",
        "weft kv put k -- -stale",
        "weft kv put k -release -session=s",
        "weft maint -enable -reason=-service",
    ] {
        assert_eq!(parsed(line).err(), None, "{line}");
    }
}

/// Runs a suggested command through bash and then through weft's parser, and returns the parsed values of the arguments
/// `ids`.
fn values_after_the_shell(suggested: &ShellCommand, ids: &[&str]) -> Vec<String> {
    let script = format!("weft() {{ printf '%s\\0' weft \"$@\"; }}\n{suggested}");
    let output = std::process::Command::new("bash")
        .args(["-c", &script])
        .output()
        .unwrap();
    let words = String::from_utf8(output.stdout).unwrap();
    let words = words.split_terminator('\0').map(str::to_owned).collect();
    let mut command = built_command();
    let words = argv::normalize_flags(&command, words);
    let matches = command
        .try_get_matches_from_mut(words)
        .unwrap_or_else(|error| panic!("{suggested}\n{error}"));
    let mut leaf = &matches;
    while let Some((_, subcommand)) = leaf.subcommand() {
        leaf = subcommand;
    }
    let values = ids.iter().flat_map(|id| leaf.get_raw(id).unwrap());
    values
        .map(|value| value.to_str().unwrap().to_owned())
        .collect()
}

#[test]
fn special_names_in_suggested_commands_survive_shell_and_parser() {
    for name in [
        "db",
        "-rfm",
        "-stale",
        "--help",
        "--",
        "-",
        "-o",
        "it's $(a) *",
        "a\nb\x1b",
    ] {
        let create = ShellCommand::new("weft intention create")
            .arg("web")
            .arg(name)
            .switch("allow")
            .comment(name);
        assert_eq!(
            values_after_the_shell(&create, &["what", "allow"]),
            ["web", name, "true"]
        );
        let tap = ShellCommand::new("weft tap")
            .arg(name)
            .flag("from", name)
            .spaced_flag("datacenter", name);
        assert_eq!(
            values_after_the_shell(&tap, &["service", "from", "datacenter"]),
            [name; 3]
        );
    }
}
