//! Signs, sends and retries requests to a bucket.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use weft_base::Backoff;
use weft_outbound::{escape, form_encoded};

use super::error::{S3Error, S3ErrorBody, S3RefusalKind, is_certificate_error};
use super::settings::{BucketSettings, S3Options};
use crate::LOOKUP_TIMEOUT;
use crate::aws::credentials::{self, AwsCredentials};
use crate::aws::metadata::InstanceMetadata;
use crate::aws::signature::{SigningScope, add_signature, sha256_hex, timestamp};
use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;
use crate::http_client::{CloudHttpClient, CloudResponse, parse_url, truncate_message};

/// Timeout for a request that transfers no part of an object.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the transfer of one part, which requires about 50 kB/s.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_mins(3);
/// Maximum number of attempts for a request that gets no response, or a temporary error.
const ATTEMPTS_MAX: u32 = 4;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
const NO_CREDENTIALS_REMEDY: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the instance, task or \
                                     pod an IAM role";

/// A client for one bucket.
pub struct S3Client {
    context: DiscoveryContext,
    http: CloudHttpClient,
    credentials: AwsCredentials,
    pub(super) settings: BucketSettings,
}

/// An unsigned request.
pub(super) struct S3Request<'a> {
    /// The name of the operation in the API reference.
    pub(super) operation: &'static str,
    /// The IAM action that allows the operation.
    pub(super) action: &'static str,
    pub(super) method: Method,
    /// The object's key, or an empty string for the bucket itself.
    pub(super) key: &'a str,
    pub(super) query: Vec<(&'a str, &'a str)>,
    /// Headers by lowercase name.
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: Bytes,
    pub(super) timeout: Duration,
}

impl<'a> S3Request<'a> {
    pub(super) fn new(
        operation: &'static str,
        action: &'static str,
        method: Method,
        key: &'a str,
    ) -> Self {
        Self {
            operation,
            action,
            method,
            key,
            query: Vec::new(),
            headers: BTreeMap::new(),
            body: Bytes::new(),
            timeout: REQUEST_TIMEOUT,
        }
    }

    /// Returns the URL in the canonical form that the signature requires.
    fn url(&self, base_url: &str) -> String {
        let segments: Vec<String> = self.key.split('/').map(escape).collect();
        let mut query = self.query.clone();
        query.sort_unstable();
        let separator = if query.is_empty() { "" } else { "?" };
        let path = segments.join("/");
        format!("{base_url}/{path}{separator}{}", form_encoded(&query))
    }
}

impl S3Client {
    /// Resolves the settings, and finds credentials as the AWS SDKs do. Sends no request to the bucket.
    pub async fn new(
        mut context: DiscoveryContext,
        options: &S3Options,
        bucket: &str,
    ) -> Result<Self, S3Error> {
        let settings = BucketSettings::resolve(&context, options, bucket).await?;
        // The storage may also provide STS, with a certificate from the same CA.
        let ca_file = settings.ca_file.clone();
        let variable = ca_file.map(|file| ("AWS_CA_BUNDLE".to_owned(), file));
        context.environment.extend(variable);
        Ok(Self {
            http: CloudHttpClient::with_aws_ca_bundle(&context)?,
            credentials: find_credentials(&context, &settings.region).await?,
            context,
            settings,
        })
    }

    /// Deletes an object. Succeeds if the object does not exist.
    pub async fn delete(&mut self, key: &str) -> Result<(), S3Error> {
        let request = S3Request::new("DeleteObject", "s3:DeleteObject", Method::DELETE, key);
        match self.send(&request).await {
            // Amazon S3 reports success in this case, but some other products do not.
            Ok(_)
            | Err(S3Error::Refused {
                kind: S3RefusalKind::NoObject,
                ..
            }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sends a request, and returns its successful response. Retries after temporary errors.
    pub(super) async fn send(&mut self, request: &S3Request<'_>) -> Result<CloudResponse, S3Error> {
        let mut attempt = 1;
        loop {
            let mut pause = BACKOFF.pause_after(attempt - 1);
            let signed = self.sign(request)?;
            let error = match self.http.send_once(signed, request.timeout).await {
                Ok(response) => {
                    let Some(error) = self.refusal(request, &response) else {
                        return Ok(response);
                    };
                    pause = response.retry_after().unwrap_or(pause).min(BACKOFF.max());
                    error
                }
                Err(DiscoveryError::Unreachable { host, cause }) => {
                    S3Error::Unreachable { host, cause }
                }
                Err(error) => return Err(error.into()),
            };
            if attempt == ATTEMPTS_MAX || !self.prepare_retry(&error).await? {
                return Err(error);
            }
            tokio::time::sleep(pause).await;
            attempt += 1;
        }
    }

    /// Returns whether another attempt may succeed. Renews temporary credentials, which can expire during a transfer.
    async fn prepare_retry(&mut self, error: &S3Error) -> Result<bool, S3Error> {
        match error {
            S3Error::Unreachable { cause, .. } => Ok(!is_certificate_error(cause)),
            S3Error::Refused {
                kind: S3RefusalKind::InvalidSession,
                ..
            } => {
                let renewed = find_credentials(&self.context, &self.settings.region).await?;
                let is_new = renewed.access_key_id != self.credentials.access_key_id;
                self.credentials = renewed;
                Ok(is_new)
            }
            S3Error::Refused { kind, .. } => Ok(*kind == S3RefusalKind::Unavailable),
            _ => Ok(false),
        }
    }

    fn sign(&self, request: &S3Request<'_>) -> Result<Request<Bytes>, S3Error> {
        let uri = parse_url(&request.url(&self.settings.base_url))?;
        let body_hash = sha256_hex(&request.body);
        let mut headers = request.headers.clone();
        headers.insert("x-amz-content-sha256".to_owned(), body_hash.clone());
        let scope = SigningScope {
            region: &self.settings.region,
            service: "s3",
            timestamp: &timestamp(self.context.clock.wall()),
        };
        let method = request.method.as_str();
        add_signature(
            method,
            &uri,
            &mut headers,
            &body_hash,
            &scope,
            &self.credentials,
        );
        if matches!(request.method, Method::PUT | Method::POST) {
            // The HTTP client would omit the length of an empty body, which some servers require.
            headers.insert("content-length".to_owned(), request.body.len().to_string());
        }
        let builder = Request::builder().method(method).uri(uri);
        let builder = headers.iter().fold(builder, |builder, (name, value)| {
            builder.header(name, value)
        });
        builder.body(request.body.clone()).map_err(|_| {
            let text = "the access key ID or the session token contains an invalid character";
            S3Error::Setting(text.to_owned())
        })
    }

    /// Returns the error that `response` reports, if any.
    fn refusal(&self, request: &S3Request<'_>, response: &CloudResponse) -> Option<S3Error> {
        let body = if !response.status.is_success() {
            S3ErrorBody::parse(response).unwrap_or_default()
        } else if request.method == Method::POST {
            // `CompleteMultipartUpload` sends the status 200 before it knows the result.
            S3ErrorBody::parse(response)?
        } else {
            return None;
        };
        let now = self.context.clock.wall();
        let answer = if body.code.is_empty() {
            "the response is not an S3 error".to_owned()
        } else {
            truncate_message(&self.redact(&format!("{}: {}", body.code, body.message)))
        };
        Some(S3Error::Refused {
            operation: request.operation,
            status: response.status,
            answer: answer.trim_end_matches([':', ' ', '.']).to_owned(),
            kind: body.kind(response, request.action, &self.settings.region, now),
        })
    }

    /// Removes the session token, which a server may quote from the request. The secret key is never sent.
    fn redact(&self, text: &str) -> String {
        match &self.credentials.session_token {
            Some(token) if !token.reveal().is_empty() => {
                text.replace(token.reveal().as_str(), "(hidden)")
            }
            _ => text.to_owned(),
        }
    }
}

async fn find_credentials(
    context: &DiscoveryContext,
    region: &str,
) -> Result<AwsCredentials, DiscoveryError> {
    let metadata = InstanceMetadata::new(context)?;
    let finding = credentials::find(context, &metadata, region, NO_CREDENTIALS_REMEDY);
    tokio::time::timeout(LOOKUP_TIMEOUT, finding)
        .await
        .map_err(|_| DiscoveryError::TimedOut(LOOKUP_TIMEOUT))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_has_encoded_segments_and_sorted_parameters() {
        let mut request = S3Request::new("UploadPart", "s3:PutObject", Method::PUT, "a b/ü+%.snap");
        assert_eq!(
            request.url("http://s/b"),
            "http://s/b/a%20b/%C3%BC%2B%25.snap"
        );
        request.key = "";
        request.query = vec![("uploadId", "a/b="), ("partNumber", "2")];
        assert_eq!(
            request.url("http://b.s"),
            "http://b.s/?partNumber=2&uploadId=a%2Fb%3D"
        );
    }
}
