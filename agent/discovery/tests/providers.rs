//! Tests each provider against a fake server, covering pagination, throttling, stopped machines and invalid
//! credentials.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

#[path = "providers/aws_s3.rs"]
mod aws_s3;
#[path = "providers/aws_task.rs"]
mod aws_task;
mod support;

use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der};
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    KeyPair as _, RSA_PKCS1_2048_8192_SHA256, RsaKeyPair, UnparsedPublicKey,
};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hickory_proto::op::{Message, MessageType, OpCode};
use hickory_proto::rr::rdata::{A, AAAA, PTR, SRV};
use hickory_proto::rr::{Name, RData, Record};
use serde_json::{Value, json};
use support::{FakeCloud, OnlyOnce};

/// Returns a 404 response for a request that the test does not expect.
fn unexpected(line: &str) -> (u16, String) {
    (404, format!("unexpected call: {line}"))
}

fn ok(body: &Value) -> (u16, String) {
    (200, body.to_string())
}

fn ec2_page(instances: &[(&str, &str)], next: &str) -> String {
    let instances = instances.iter().map(|(address, state)| {
        format!(
            "<item><instanceId>i-1</instanceId><instanceState><name>{state}</name></\
             instanceState><privateIpAddress>{address}</privateIpAddress><ipAddress>192.0.2.9</\
             ipAddress><networkInterfaceSet><item><ipv6AddressesSet><item><ipv6Address>2001:\
             db8::9</ipv6Address></item></ipv6AddressesSet></item></networkInterfaceSet></item>"
        )
    });
    let instances: String = instances.collect();
    format!(
        "<?xml version=\"1.0\"?>\n<DescribeInstancesResponse xmlns=\"http://ec2.amazonaws.com/doc/2016-11-15/\">\
         <reservationSet><item><instancesSet>{instances}</instancesSet></item></reservationSet>\
         <nextToken>{next}</nextToken></DescribeInstancesResponse>"
    )
}

fn ec2_error(code: &str) -> String {
    format!(
        "<Response><Errors><Error><Code>{code}</Code><Message>No.</Message></Error></Errors></Response>"
    )
}

#[tokio::test]
async fn aws_finds_instances_using_instance_role_credentials() {
    let throttled = OnlyOnce::default();
    let cloud = FakeCloud::start(move |_, request| {
        if request.is("PUT /aws/latest/api/token") {
            return (200, "session".to_owned());
        }
        if request.is("GET /aws/latest/meta-data/") {
            assert_eq!(request.header("x-aws-ec2-metadata-token"), "session");
            let credentials =
                json!({"AccessKeyId": "AKIDROLE", "SecretAccessKey": "s", "Token": "t"});
            let path = request
                .line
                .trim_start_matches("GET /aws/latest/meta-data/");
            return match path {
                "placement/region" => (200, "eu-west-1".to_owned()),
                "iam/security-credentials/" => (200, "weft".to_owned()),
                "iam/security-credentials/weft" => ok(&credentials),
                _ => unexpected(&request.line),
            };
        }
        if request.line != "POST /ec2/eu-west-1" {
            return unexpected(&request.line);
        }
        if throttled.take() {
            return (503, ec2_error("RequestLimitExceeded"));
        }
        let credential = request.header("authorization");
        assert!(
            credential.starts_with("AWS4-HMAC-SHA256 Credential=AKIDROLE/")
                && credential.contains("/eu-west-1/ec2/aws4_request"),
            "{credential}"
        );
        assert_eq!(request.header("x-amz-security-token"), "t");
        assert!(
            request
                .body
                .contains("Filter.1.Name=tag%3Aconsul&Filter.1.Value.1=a%20server")
        );
        if request.body.contains("&NextToken=second") {
            return (200, ec2_page(&[("10.0.0.3", "running")], ""));
        }
        let first = [("10.0.0.1", "running"), ("10.0.0.2", "stopped")];
        (200, ec2_page(&first, "second"))
    });
    let query = "provider=aws tag_key=consul tag_value=\"a server\"";
    let found = cloud.look_up(query, &[]).await;
    assert_eq!(found.unwrap(), ["10.0.0.1", "10.0.0.3"]);
    for (kind, address) in [("public_v4", "192.0.2.9"), ("public_v6", "2001:db8::9")] {
        let found = cloud
            .look_up(&format!("{query} addr_type={kind}"), &[])
            .await;
        assert_eq!(found.unwrap(), [address]);
    }
}

#[tokio::test]
async fn aws_supports_container_web_identity_and_profile_credentials() {
    let cloud = FakeCloud::start(|_, request| {
        let signer = request.header("authorization");
        let keys = |id: &str| {
            format!("<R><AccessKeyId>{id}</AccessKeyId><SecretAccessKey>s</SecretAccessKey></R>")
        };
        match request.line.as_str() {
            "GET /pod" if signer == "of-the-pod" => {
                ok(&json!({"AccessKeyId": "POD", "SecretAccessKey": "s", "Token": "t"}))
            }
            "POST /sts" if request.body.ends_with("WebIdentityToken=of-the-pod") => {
                (200, keys("WEB"))
            }
            "POST /sts" if signer.contains("=BASE/") && signer.contains("/sts/") => {
                (200, keys("ROLE"))
            }
            // Return the access key id as the instance address, so that the test can check which key signed the
            // request.
            "POST /ec2/eu-west-1" => (
                200,
                ec2_page(&[(signer.split(['=', '/']).nth(1).unwrap(), "running")], ""),
            ),
            line => unexpected(line),
        }
    });
    let token = cloud.file("token", "of-the-pod\n");
    let url = format!("{}/pod", cloud.url);
    let profiles = "[profile join]\nrole_arn = r\nsource_profile = base\n[profile base]\naws_access_key_id = BASE\naws_secret_access_key = s";
    let config = cloud.file("config", profiles);
    let token = token.to_str().unwrap();
    let config = config.to_str().unwrap();
    for (environment, key) in [
        (
            [
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token),
            ],
            "POD",
        ),
        (
            [
                ("AWS_ROLE_ARN", "r"),
                ("AWS_WEB_IDENTITY_TOKEN_FILE", token),
            ],
            "WEB",
        ),
        (
            [("AWS_PROFILE", "join"), ("AWS_CONFIG_FILE", config)],
            "ROLE",
        ),
    ] {
        let found = cloud
            .look_up(
                "provider=aws region=eu-west-1 tag_key=a tag_value=b",
                &environment,
            )
            .await;
        assert_eq!(found.unwrap(), [key]);
    }
}

#[tokio::test]
async fn https_requests_honor_proxy_environment_variables() {
    let proxy = FakeCloud::start(|_, request| {
        match (request.line.as_str(), request.header("proxy-authorization")) {
            ("CONNECT 127.0.0.1:1", "Basic dTpwQA==") => (403, String::new()),
            (line, _) => unexpected(line),
        }
    });
    let url = proxy.url.replace("//", "//u:p%40@");
    let query = "provider=aws region=a tag_key=a tag_value=b access_key_id=a secret_access_key=b endpoint=https://127.0.0.1:1";
    let refused = proxy
        .look_up(query, &[("HTTPS_PROXY", &url)])
        .await
        .unwrap_err();
    assert!(
        refused.contains("does not connect to 127.0.0.1:1: HTTP/1.1 403"),
        "{refused}"
    );
    let direct = proxy
        .look_up(
            query,
            &[("HTTPS_PROXY", &url), ("NO_PROXY", "a, 127.0.0.1")],
        )
        .await
        .unwrap_err();
    assert!(
        direct.contains("cannot connect to 127.0.0.1 port 1"),
        "{direct}"
    );
}

#[tokio::test]
async fn gce_finds_instances_using_service_account() {
    let key = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let public_key = key.public_key().as_ref().to_vec();
    let private_key: Pkcs8V1Der<'_> = key.as_der().unwrap();
    let private_key = format!(
        "-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n",
        STANDARD.encode(private_key.as_ref())
    );
    let throttled = OnlyOnce::default();
    let cloud = FakeCloud::start(move |_, request| {
        if request.is("POST /token") {
            let (_, assertion) = request.body.split_once("assertion=").unwrap();
            let (signed, signature) = assertion.rsplit_once('.').unwrap();
            let signature = URL_SAFE_NO_PAD.decode(signature).unwrap();
            let verifier = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, &public_key);
            let is_valid = verifier.verify(signed.as_bytes(), &signature).is_ok();
            return if is_valid {
                ok(&json!({"access_token": "abc", "expires_in": 3599}))
            } else {
                (400, json!({"error": "invalid_grant"}).to_string())
            };
        }
        let list = "GET /compute/projects/shop/aggregated/instances?";
        if !request.is(list) || request.header("authorization") != "Bearer abc" {
            return unexpected(&request.line);
        }
        if throttled.take() {
            let reason = json!({"error": {"errors": [{"reason": "rateLimitExceeded"}]}});
            return (403, reason.to_string());
        }
        let instance = |address: &str, status: &str, tag: &str| json!({"status": status, "networkInterfaces": [{"networkIP": address}], "tags": {"items": [tag]}});
        if request.line.ends_with("pageToken=second") {
            return ok(&json!({"items": {"zones/us-west1-a": {"instances": [
                instance("10.0.0.3", "RUNNING", "weft"),
            ]}}}));
        }
        ok(&json!({"nextPageToken": "second", "items": {
            "zones/us-west1-a": {"instances": [
                instance("10.0.0.1", "RUNNING", "weft"),
                instance("10.0.0.2", "TERMINATED", "weft"),
                instance("10.0.0.4", "RUNNING", "weft-client"),
            ]},
            "zones/us-west1-b": {"warning": {"code": "NO_RESULTS_ON_PAGE"}},
            "zones/europe-west1-b": {"instances": [instance("10.0.0.5", "RUNNING", "weft")]},
        }}))
    });
    let account = json!({
        "type": "service_account", "client_email": "weft@shop.example", "private_key": private_key,
        "token_uri": format!("{}/token", cloud.url),
    });
    let path = cloud.file("account.json", &account.to_string());
    let query = "provider=gce project_name=shop tag_value=weft zone_pattern=us-west1-.*";
    let path = path.to_str().unwrap();
    let found = cloud
        .look_up(query, &[("GOOGLE_APPLICATION_CREDENTIALS", path)])
        .await;
    assert_eq!(found.unwrap(), ["10.0.0.1", "10.0.0.3"]);
}

/// Starts a fake Azure API that serves two pages of network interfaces. `may_read_machines` controls whether the caller
/// is allowed to read VM power states.
fn azure(may_read_machines: bool) -> FakeCloud {
    let throttled = OnlyOnce::default();
    FakeCloud::start(move |url, request| {
        if request.is("POST /login/t/oauth2/v2.0/token") {
            return if request.body.contains("client_secret=s%3D") {
                ok(&json!({"access_token": "abc"}))
            } else {
                let reason =
                    json!({"error": "invalid_client", "error_description": "AADSTS7000215"});
                (401, reason.to_string())
            };
        }
        if request.header("authorization") != "Bearer abc" {
            return unexpected(&request.line);
        }
        if throttled.take() {
            return (429, String::new());
        }
        let machine = |id: &str| format!("/subscriptions/x/virtualMachines/{id}");
        let interface = |address: &str, id: &str, tag: &str| {
            json!({"tags": {"role": tag}, "properties": {
                "virtualMachine": {"id": machine(id)},
                "ipConfigurations": [{"properties": {"privateIPAddress": address}}],
            }})
        };
        let state = |id: &str, state: &str| {
            let statuses = [json!({"code": format!("PowerState/{state}")})];
            json!({"id": machine(id), "properties": {"instanceView": {"statuses": statuses}}})
        };
        if request.line.contains("virtualMachines?") {
            return if may_read_machines {
                ok(
                    &json!({"value": [state("A", "running"), state("B", "deallocated"), state("C", "running")]}),
                )
            } else {
                (
                    403,
                    json!({"error": {"message": "AuthorizationFailed"}}).to_string(),
                )
            };
        }
        if request.line.contains("/networkInterfaces?") {
            return ok(&json!({
                "value": [interface("10.0.0.1", "a", "weft"), interface("10.0.0.2", "b", "weft")],
                "nextLink": format!("{url}/azure/second"),
            }));
        }
        match request.line.as_str() {
            "GET /azure/second" => ok(&json!({"value": [
                interface("10.0.0.3", "c", "weft"), interface("10.0.0.4", "c", "web"),
            ]})),
            _ => unexpected(&request.line),
        }
    })
}

#[tokio::test]
async fn azure_finds_machines_by_tag_and_by_scale_set() {
    let environment = [
        ("ARM_SUBSCRIPTION_ID", "x"),
        ("ARM_TENANT_ID", "t"),
        ("ARM_CLIENT_ID", "c"),
        ("ARM_CLIENT_SECRET", "s="),
    ];
    let by_tag = "provider=azure tag_name=role tag_value=weft";
    let by_set = "provider=azure resource_group=shop vm_scale_set=weft";
    let cloud = azure(true);
    let found = cloud.look_up(by_tag, &environment).await;
    assert_eq!(found.unwrap(), ["10.0.0.1", "10.0.0.3"]);
    let found = cloud.look_up(by_set, &environment).await;
    assert_eq!(found.unwrap(), ["10.0.0.1", "10.0.0.3", "10.0.0.4"]);
    // As in Consul, permission to read network interfaces is sufficient.
    let found = azure(false).look_up(by_tag, &environment).await;
    assert_eq!(found.unwrap(), ["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
}

#[tokio::test]
async fn digitalocean_finds_active_droplets() {
    let throttled = OnlyOnce::default();
    let cloud = FakeCloud::start(move |_, request| {
        let list = "GET /digitalocean/v2/droplets?tag_name=weft&per_page=200&page=";
        if !request.is(list) || request.header("authorization") != "Bearer abc" {
            return unexpected(&request.line);
        }
        if throttled.take() {
            return (429, String::new());
        }
        let droplet = |address: &str, status: &str, region: &str| {
            json!({"status": status, "region": {"slug": region}, "networks": {"v4": [
                {"ip_address": "192.0.2.1", "type": "public"}, {"ip_address": address, "type": "private"},
            ]}})
        };
        if request.line.ends_with("page=2") {
            return ok(&json!({"droplets": [droplet("10.0.0.3", "active", "fra1")], "links": {}}));
        }
        ok(&json!({
            "droplets": [
                droplet("10.0.0.1", "active", "fra1"),
                droplet("10.0.0.2", "off", "fra1"),
                droplet("10.0.0.4", "active", "nyc3"),
            ],
            "links": {"pages": {"next": "https://api.example/v2/droplets?page=2"}},
        }))
    });
    let query = "provider=digitalocean tag_name=weft region=fra1 api_token=abc";
    let found = cloud.look_up(query, &[]).await;
    assert_eq!(found.unwrap(), ["10.0.0.1", "10.0.0.3"]);
}

#[tokio::test]
async fn kubernetes_finds_running_pods_regardless_of_readiness() {
    let throttled = OnlyOnce::default();
    let cloud = FakeCloud::start(move |_, request| {
        let list = "GET /api/v1/namespaces/infra/pods?labelSelector=app%3Dweft&";
        if !request.is(list) || request.header("authorization") != "Bearer abc" {
            return unexpected(&request.line);
        }
        if throttled.take() {
            return (429, String::new());
        }
        let pod = |address: &str, phase: &str, ready: &str, port: Option<&str>| {
            let annotations = port.map(|port| ("consul.hashicorp.com/auto-join-port", port));
            let annotations: std::collections::BTreeMap<_, _> = annotations.into_iter().collect();
            json!({
                "metadata": {"annotations": annotations},
                "spec": {"containers": [{"ports": [{"name": "gossip", "containerPort": 8301, "hostPort": 9301}]}]},
                "status": {
                    "phase": phase, "podIP": address, "hostIP": "192.0.2.1",
                    "conditions": [{"type": "Ready", "status": ready}],
                },
            })
        };
        if request.line.ends_with("continue=second") {
            return ok(
                &json!({"metadata": {}, "items": [pod("10.0.0.3", "Running", "True", Some("gossip"))]}),
            );
        }
        ok(&json!({"metadata": {"continue": "second"}, "items": [
            pod("10.0.0.1", "Running", "True", None),
            pod("10.0.0.2", "Running", "False", None),
            pod("10.0.0.4", "Succeeded", "False", None),
        ]}))
    });
    let config = format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: shop\ncontexts:\n- name: shop\n  context:\n    cluster: one\n    \
         user: weft\nclusters:\n- name: one\n  cluster:\n    server: {}/\nusers:\n- name: weft\n  user:\n    token: abc\n",
        cloud.url
    );
    let path = cloud.file("config", &config);
    let environment = [("KUBECONFIG", path.to_str().unwrap())];
    let query = "provider=k8s namespace=infra label_selector=\"app=weft\"";
    let found = cloud.look_up(query, &environment).await;
    assert_eq!(found.unwrap(), ["10.0.0.1", "10.0.0.2", "10.0.0.3:8301"]);
    let on_host = format!("{query} host_network=true");
    let found = cloud.look_up(&on_host, &environment).await;
    assert_eq!(found.unwrap(), ["192.0.2.1", "192.0.2.1:9301"]);
}

#[tokio::test]
async fn mdns_finds_responding_instances() {
    let cloud = FakeCloud::start(|_, request| unexpected(&request.line));
    let responder = cloud.mdns.try_clone().unwrap();
    std::thread::spawn(move || {
        let mut buffer = [0; 1_500];
        // Each lookup sends one query.
        while let Ok((length, from)) = responder.recv_from(&mut buffer) {
            let question = Message::from_vec(&buffer[..length]).unwrap();
            let service = question.queries[0].name.clone();
            let name = |text: &str| Name::from_ascii(text).unwrap();
            let instance = name("one._weft._tcp.local.");
            let record = |name: &Name, data| Record::from_rdata(name.clone(), 120, data);
            let host = name("one.local.");
            let mut answer = Message::new(0, MessageType::Response, OpCode::Query);
            answer.answers = vec![record(&service, RData::PTR(PTR(instance.clone())))];
            answer.additionals = vec![
                record(&instance, RData::SRV(SRV::new(0, 0, 8301, host.clone()))),
                record(&host, RData::A(A([10, 0, 0, 1].into()))),
                record(&host, RData::AAAA(AAAA("fe80::1".parse().unwrap()))),
                record(&host, RData::AAAA(AAAA("2001:db8::1".parse().unwrap()))),
            ];
            responder.send_to(&answer.to_vec().unwrap(), from).unwrap();
        }
    });
    let query = "provider=mdns service=_weft._tcp timeout=2s";
    let found = cloud.look_up(query, &[]).await;
    assert_eq!(found.unwrap(), ["[2001:db8::1]:8301"]);
    let found = cloud.look_up(&format!("{query} v6=false"), &[]).await;
    assert_eq!(found.unwrap(), ["10.0.0.1:8301"]);
}

#[tokio::test]
async fn provider_errors_include_remediation_hint() {
    let cloud = FakeCloud::start(|_, request| {
        if request.header("authorization").contains("=AKIDNOBODY/") {
            return (401, ec2_error("AuthFailure"));
        }
        let text = |value: Value| value.to_string();
        let answers = [
            ("POST /ec2/", 403, ec2_error("UnauthorizedOperation")),
            (
                "POST /login/",
                401,
                text(json!({"error": "x", "error_description": "AADSTS7000215"})),
            ),
            ("GET /gce/", 200, text(json!({"access_token": "abc"}))),
            (
                "GET /compute/",
                403,
                text(json!({"error": {"message": "Required permission"}})),
            ),
            (
                "GET /digitalocean/",
                401,
                text(json!({"id": "Unauthorized", "message": "Unable"})),
            ),
        ];
        let mut answers = answers.into_iter();
        let answer = answers.find(|(begin, _, _)| request.is(begin));
        answer.map_or_else(
            || unexpected(&request.line),
            |(_, status, body)| (status, body),
        )
    });
    let aws = "provider=aws region=eu-west-1 tag_key=a tag_value=b";
    for (query, expected) in [
        (
            format!("{aws} access_key_id=AKIDONE secret_access_key=s"),
            "UnauthorizedOperation: No. Allow ec2:DescribeInstances",
        ),
        (
            format!("{aws} access_key_id=AKIDNOBODY secret_access_key=s"),
            "AuthFailure: No. Check the access key",
        ),
        (
            aws.to_owned(),
            "no credentials for aws: give the instance an IAM role",
        ),
        (
            "provider=gce project_name=shop tag_value=a".to_owned(),
            "Required permission. Grant compute.instances.list",
        ),
        (
            "provider=azure subscription_id=x tenant_id=t client_id=c secret_access_key=s \
             tag_name=a tag_value=b"
                .to_owned(),
            "AADSTS7000215. Check tenant_id, client_id and secret_access_key",
        ),
        (
            "provider=azure tag_name=a tag_value=b".to_owned(),
            "needs subscription_id",
        ),
        (
            "provider=digitalocean tag_name=a api_token=b".to_owned(),
            "Unable. Check api_token",
        ),
        (
            "provider=digitalocean tag_name=a".to_owned(),
            "no credentials for digitalocean: set api_token",
        ),
        (
            "provider=k8s".to_owned(),
            "no credentials for k8s: set kubeconfig=PATH",
        ),
    ] {
        let error = cloud.look_up(&query, &[]).await.unwrap_err();
        assert!(error.contains(expected), "{query}: {error}");
    }
}
