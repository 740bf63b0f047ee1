//! Tests the login and the metadata of an ECS task against a fake server.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use weft_discovery::{
    AwsLoginOptions, EcsContainerStatus, EcsHealth, EcsTask, aws_bearer_token, ecs_container_name,
    ecs_task,
};

use crate::support::FakeCloud;

const NO_INSTANCE: (&str, &str) = ("AWS_EC2_METADATA_DISABLED", "true");

fn task(networks: &Value) -> Value {
    json!({
        "Cluster": "arn:aws:ecs:eu-west-1:111122223333:cluster/shop",
        "TaskARN": "arn:aws:ecs:eu-west-1:111122223333:task/shop/0123abcd",
        "Family": "web", "Revision": "7", "DesiredStatus": "RUNNING", "KnownStatus": "NONE",
        "AvailabilityZone": "eu-west-1b", "LaunchType": "FARGATE",
        "Containers": [
            {"Name": "~internal~ecs~pause", "Type": "CNI_PAUSE", "KnownStatus": "RESOURCES_PROVISIONED"},
            {"Name": "late", "Type": "NORMAL", "KnownStatus": "PULLED", "Health": {}, "Networks": null},
            {"Name": "init", "Type": "NORMAL", "KnownStatus": "STOPPED", "ExitCode": 0},
            {
                "Name": "web", "Type": "NORMAL", "KnownStatus": "RUNNING", "Networks": networks,
                "Health": {"status": "UNHEALTHY", "statusSince": "2027-01-05T10:00:00Z", "exitCode": 1, "output": "no"},
            },
        ],
    })
}

async fn read(status: u16, task: Value) -> Result<EcsTask, String> {
    let cloud = FakeCloud::start(move |_, request| match request.line.as_str() {
        "GET /v4/id/task" => (status, task.to_string()),
        _ => (404, String::new()),
    });
    let url = format!("{}/v4/id", cloud.url);
    let context = cloud.context(&[NO_INSTANCE, ("ECS_CONTAINER_METADATA_URI_V4", &url)]);
    let task = ecs_task(&context).await;
    task.map(Option::unwrap).map_err(|error| error.to_string())
}

#[tokio::test]
async fn task_metadata_has_identity_and_container_health() {
    let mut document = task(&json!([]));
    let found = read(200, document.clone()).await.unwrap();
    assert_eq!([&found.id, &found.cluster], ["0123abcd", "shop"]);
    assert_eq!(found.availability_zone.as_deref(), Some("eu-west-1b"));
    assert!(!found.is_stopping);
    let containers = found.containers.iter();
    let containers: Vec<_> = containers
        .map(|one| (one.name.as_str(), one.status, one.exit_code, one.health))
        .collect();
    assert_eq!(
        containers,
        [
            (
                "late",
                EcsContainerStatus::Pending,
                None,
                Some(EcsHealth::Unknown)
            ),
            ("init", EcsContainerStatus::Stopped, Some(0), None),
            (
                "web",
                EcsContainerStatus::Running,
                None,
                Some(EcsHealth::Unhealthy)
            ),
        ]
    );
    document["Cluster"] = json!("default");
    document["DesiredStatus"] = json!("STOPPED");
    let found = read(200, document).await.unwrap();
    assert!(found.is_stopping && found.cluster == "default");
}

#[tokio::test]
async fn task_address_is_that_of_its_own_interface() {
    for (mode, ipv4, ipv6, expected) in [
        (
            "awsvpc",
            json!(["192.0.2.7"]),
            json!(["2001:db8::7"]),
            Some("192.0.2.7"),
        ),
        (
            "awsvpc",
            json!(null),
            json!(["2001:db8::7"]),
            Some("2001:db8::7"),
        ),
        ("bridge", json!(["172.17.0.2"]), json!(null), None),
        ("host", json!([""]), json!(null), None),
    ] {
        let network = json!({"NetworkMode": mode, "IPv4Addresses": ipv4, "IPv6Addresses": ipv6});
        let address = read(200, task(&json!([network]))).await.unwrap().address;
        assert_eq!(address, expected.map(|text| text.parse().unwrap()));
    }
}

#[tokio::test]
async fn unusable_task_metadata_is_an_error() {
    let network = json!([{"NetworkMode": "awsvpc", "IPv4Addresses": ["web"]}]);
    for (status, document, expected) in [
        (200, task(&network), "IP address is invalid"),
        (200, json!({}), "missing field"),
        (400, json!("unknown"), "ECS_CONTAINER_METADATA_URI_V4"),
    ] {
        let error = read(status, document).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn metadata_is_read_only_on_ecs() {
    let cloud = FakeCloud::start(|_, _| (200, json!({"Name": "weft"}).to_string()));
    assert_eq!(
        ecs_task(&cloud.context(&[NO_INSTANCE])).await.unwrap(),
        None
    );
    let on_ecs = cloud.context(&[NO_INSTANCE, ("ECS_CONTAINER_METADATA_URI_V4", &cloud.url)]);
    assert_eq!(ecs_container_name(&on_ecs).await.unwrap().unwrap(), "weft");
}

#[tokio::test]
async fn bearer_token_is_signed_with_task_credentials() {
    let cloud = FakeCloud::start(|_, request| match request.line.as_str() {
        "GET /ecs/v2/credentials/id" => {
            let found =
                json!({"AccessKeyId": "ASIATASK", "SecretAccessKey": "hidden", "Token": "session"});
            (200, found.to_string())
        }
        _ => (404, String::new()),
    });
    let options = AwsLoginOptions {
        server_id_header_value: Some("prod".to_owned()),
        ..AwsLoginOptions::default()
    };
    let role = (
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "/v2/credentials/id",
    );
    let token = aws_bearer_token(&cloud.context(&[NO_INSTANCE, role]), &options).await;
    let token: Value = serde_json::from_str(token.unwrap().reveal()).unwrap();
    let headers = STANDARD.decode(token["iam_request_headers"].as_str().unwrap());
    let headers: Value = serde_json::from_slice(&headers.unwrap()).unwrap();
    assert_eq!(headers["X-Amz-Security-Token"], json!(["session"]));
    assert_eq!(headers["X-Consul-Iam-Serverid"], json!(["prod"]));
    let authorization = headers["Authorization"][0].as_str().unwrap();
    assert!(authorization.contains("Credential=ASIATASK/"));
    assert!(authorization.contains("host;x-amz-date;x-amz-security-token;x-consul-iam-serverid,"));

    let without_role = aws_bearer_token(&cloud.context(&[NO_INSTANCE]), &options).await;
    let error = without_role.unwrap_err().to_string();
    assert!(error.contains("taskRoleArn"), "{error}");
}

#[tokio::test]
async fn signature_is_for_global_endpoint_unless_a_region_is_chosen() {
    let cloud = FakeCloud::start(|_, _| (404, String::new()));
    for (own_region, mode, chosen, path, region) in [
        ("eu-west-1", "", None, "sts.amazonaws.com", "us-east-1"),
        (
            "eu-west-1",
            "",
            Some("eu-west-2"),
            "sts.eu-west-2.amazonaws.com",
            "eu-west-2",
        ),
        (
            "eu-west-1",
            "regional",
            None,
            "sts.eu-west-1.amazonaws.com",
            "eu-west-1",
        ),
        (
            "cn-north-1",
            "",
            None,
            "sts.cn-north-1.amazonaws.com.cn",
            "cn-north-1",
        ),
    ] {
        let mut context = cloud.context(&[
            NO_INSTANCE,
            ("AWS_ACCESS_KEY_ID", "AKIA"),
            ("AWS_SECRET_ACCESS_KEY", "hidden"),
            ("AWS_REGION", own_region),
            ("AWS_STS_REGIONAL_ENDPOINTS", mode),
        ]);
        context.endpoints.aws_sts = format!("{}/sts.{{region}}.{{domain}}", cloud.url);
        let options = AwsLoginOptions {
            region: chosen.map(str::to_owned),
            ..AwsLoginOptions::default()
        };
        let token = aws_bearer_token(&context, &options).await.unwrap();
        let token: Value = serde_json::from_str(token.reveal()).unwrap();
        let field = |name: &str| {
            String::from_utf8(STANDARD.decode(token[name].as_str().unwrap()).unwrap()).unwrap()
        };
        assert_eq!(field("iam_request_url"), format!("{}/{path}", cloud.url));
        assert!(field("iam_request_headers").contains(&format!("/{region}/sts/")));
    }
}
