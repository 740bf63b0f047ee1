//! Tests the defaults for Amazon S3. `tests/python/s3` tests the operations against a real server.

use weft_discovery::{S3Client, S3Options};

use crate::support::FakeCloud;
use crate::unexpected;

const KEYS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "AKID"),
    ("AWS_SECRET_ACCESS_KEY", "secret"),
];

fn options(cloud: &FakeCloud) -> S3Options {
    S3Options {
        amazon_endpoint: format!("{}/s3.{{region}}.{{domain}}", cloud.url),
        ..S3Options::default()
    }
}

#[tokio::test]
async fn instance_provides_the_region_and_the_credentials() {
    let cloud = FakeCloud::start(|_, request| {
        let body = match request.line.as_str() {
            "PUT /aws/latest/api/token" => "session",
            "GET /aws/latest/meta-data/placement/region" => "cn-north-1",
            "GET /aws/latest/meta-data/iam/security-credentials/" => "server",
            "GET /aws/latest/meta-data/iam/security-credentials/server" => {
                r#"{"AccessKeyId": "ASIA", "SecretAccessKey": "secret", "Token": "temporary"}"#
            }
            // A bucket with a dot in its name is addressed by path.
            "DELETE /s3.cn-north-1.amazonaws.com.cn/my.backups/a.snap"
                if request.header("authorization").contains("Credential=ASIA/")
                    && request.header("authorization").contains("/cn-north-1/s3/")
                    && request.header("x-amz-security-token") == "temporary" =>
            {
                ""
            }
            line => return unexpected(line),
        };
        (200, body.to_owned())
    });
    let client = S3Client::new(cloud.context(&[]), &options(&cloud), "my.backups").await;
    client.unwrap().delete("a.snap").await.unwrap();
}

#[tokio::test]
async fn amazon_s3_needs_a_region_and_has_the_bucket_in_the_host_name() {
    let cloud = FakeCloud::start(|_, request| unexpected(&request.line));
    let error = async |environment: &[(&str, &str)]| {
        let client = S3Client::new(cloud.context(environment), &options(&cloud), "backups").await;
        client.err().unwrap().to_string()
    };
    assert!(error(&KEYS).await.contains("set -s3-region or AWS_REGION"));
    // The fake cloud has an IP address, so the attempt to prepend the bucket is visible as an error.
    let with_region = error(&[("AWS_REGION", "eu-west-1")]).await;
    assert!(with_region.starts_with("backups.127.0.0.1 is not a host name"));
}

#[tokio::test]
async fn endless_listing_is_an_error() {
    let cloud = FakeCloud::start(|_, _| {
        let page = "<ListBucketResult><IsTruncated>true</IsTruncated>\
                    <NextContinuationToken>again</NextContinuationToken></ListBucketResult>";
        (200, page.to_owned())
    });
    let options = S3Options {
        endpoint: Some(cloud.url.clone()),
        ..options(&cloud)
    };
    let client = S3Client::new(cloud.context(&KEYS), &options, "backups").await;
    let error = client.unwrap().list("weft-").await.unwrap_err();
    assert!(error.to_string().ends_with("more than 100 pages"));
}
