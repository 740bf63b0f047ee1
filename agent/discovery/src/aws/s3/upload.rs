//! Uploads objects. An object becomes visible only when it is complete, so a failed upload replaces nothing.

use std::io::{self, Read};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use md5::{Digest as _, Md5};
use roxmltree::Document;

use super::client::{S3Client, S3Request, TRANSFER_TIMEOUT};
use super::error::S3Error;
use super::settings::ENCRYPTION_HEADER;
use super::{OBJECT_BYTES_MAX, PART_BYTES};
use crate::aws::child_text;
use crate::http_client::CloudResponse;

const ACTION: &str = "s3:PutObject";

/// The data of an upload.
struct UploadSource<'a> {
    reader: &'a mut dyn Read,
    remaining_bytes: u64,
    on_progress: &'a mut dyn FnMut(u64),
}

impl S3Client {
    /// Stores `size_bytes` bytes of `reader` as the object `key`. Calls `on_progress` with the size of each stored part.
    pub async fn upload(
        &mut self,
        key: &str,
        reader: &mut dyn Read,
        size_bytes: u64,
        on_progress: &mut dyn FnMut(u64),
    ) -> Result<(), S3Error> {
        if size_bytes > OBJECT_BYTES_MAX {
            return Err(S3Error::TooLarge(size_bytes));
        }
        let mut source = UploadSource {
            reader,
            remaining_bytes: size_bytes,
            on_progress,
        };
        let response = if size_bytes <= PART_BYTES {
            let mut request = S3Request::new("PutObject", ACTION, Method::PUT, key);
            request.headers = self.settings.encryption_headers();
            self.send_part(request, &mut source).await?
        } else {
            self.upload_in_parts(key, &mut source).await?
        };
        self.check_encryption(key, &response).await
    }

    /// Returns the response that completes the upload.
    async fn upload_in_parts(
        &mut self,
        key: &str,
        source: &mut UploadSource<'_>,
    ) -> Result<CloudResponse, S3Error> {
        let mut request = S3Request::new("CreateMultipartUpload", ACTION, Method::POST, key);
        request.query.push(("uploads", ""));
        request.headers = self.settings.encryption_headers();
        let created = self.send(&request).await?;
        let id = required_field(request.operation, &created, "UploadId")?;
        let completed = self.send_parts(key, &id, source).await;
        if completed.is_err() {
            let action = "s3:AbortMultipartUpload";
            let mut abort = S3Request::new("AbortMultipartUpload", action, Method::DELETE, key);
            abort.query.push(("uploadId", &id));
            // The first error is the one to report. Parts that remain use space, but are not an object.
            let _ = self.send(&abort).await;
        }
        completed
    }

    async fn send_parts(
        &mut self,
        key: &str,
        id: &str,
        source: &mut UploadSource<'_>,
    ) -> Result<CloudResponse, S3Error> {
        let mut parts = Vec::new();
        while source.remaining_bytes > 0 {
            let number = (parts.len() + 1).to_string();
            let mut request = S3Request::new("UploadPart", ACTION, Method::PUT, key);
            request.query = vec![("partNumber", &number), ("uploadId", id)];
            let response = self.send_part(request, source).await?;
            let etag = response.header("etag").unwrap_or_default();
            let etag = etag.replace('&', "&amp;").replace('<', "&lt;");
            parts.push(format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
            ));
        }
        let mut request = S3Request::new("CompleteMultipartUpload", ACTION, Method::POST, key);
        request.query.push(("uploadId", id));
        request
            .headers
            .insert("content-type".to_owned(), "application/xml".to_owned());
        request.body = format!(
            "<CompleteMultipartUpload xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
             {}</CompleteMultipartUpload>",
            parts.concat()
        )
        .into();
        request.timeout = TRANSFER_TIMEOUT;
        let completed = self.send(&request).await?;
        required_field(request.operation, &completed, "ETag")?;
        Ok(completed)
    }

    /// Sends `request` with the next part of `source` as its body. The returned response has an `ETag` header.
    async fn send_part(
        &mut self,
        mut request: S3Request<'_>,
        source: &mut UploadSource<'_>,
    ) -> Result<CloudResponse, S3Error> {
        let size_bytes = source.remaining_bytes.min(PART_BYTES);
        let part = read_part(source.reader, size_bytes).map_err(S3Error::Source)?;
        // The signature already covers the body, but buckets with Object Lock require this header.
        let checksum = STANDARD.encode(Md5::digest(&part));
        request.headers.insert("content-md5".to_owned(), checksum);
        request.body = part.into();
        request.timeout = TRANSFER_TIMEOUT;
        let response = self.send(&request).await?;
        // A server that is not S3 may respond to every request with the status 200.
        if response.header("etag").is_none() {
            return Err(S3Error::invalid_response(
                request.operation,
                "it has no ETag",
            ));
        }
        source.remaining_bytes -= size_bytes;
        (source.on_progress)(size_bytes);
        Ok(response)
    }

    /// Detects storage that ignores the request for encryption.
    async fn check_encryption(
        &mut self,
        key: &str,
        uploaded: &CloudResponse,
    ) -> Result<(), S3Error> {
        let Some(requested) = self.settings.encryption else {
            return Ok(());
        };
        let confirms =
            |response: &CloudResponse| response.header(ENCRYPTION_HEADER) == Some(requested.name());
        if confirms(uploaded) {
            return Ok(());
        }
        // After a multipart upload, SeaweedFS reports the encryption only in the object's metadata.
        let request = S3Request::new("HeadObject", "s3:GetObject", Method::HEAD, key);
        match self.send(&request).await {
            Ok(metadata) if confirms(&metadata) => Ok(()),
            _ => Err(S3Error::NotEncrypted(requested.name())),
        }
    }
}

fn read_part(reader: &mut dyn Read, size_bytes: u64) -> io::Result<Vec<u8>> {
    let mut part = vec![0; usize::try_from(size_bytes).map_err(io::Error::other)?];
    reader.read_exact(&mut part)?;
    Ok(part)
}

/// Returns the text of a child of the response's root element.
fn required_field(
    operation: &'static str,
    response: &CloudResponse,
    name: &str,
) -> Result<String, S3Error> {
    let text = response.text();
    let document = Document::parse(&text).ok();
    document
        .and_then(|document| child_text(document.root_element(), name).map(str::to_owned))
        .ok_or_else(|| S3Error::invalid_response(operation, format!("it has no {name}")))
}
