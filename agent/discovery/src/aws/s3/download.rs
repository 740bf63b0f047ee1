//! Downloads objects with range requests.

use bytes::Bytes;
use http::{Method, StatusCode};

use super::client::{S3Client, S3Request, TRANSFER_TIMEOUT};
use super::error::S3Error;
use super::{OBJECT_BYTES_MAX, PART_BYTES};
use crate::http_client::CloudResponse;

const OPERATION: &str = "GetObject";

/// The state of a download, which [`S3Client::next_part`] advances.
#[derive(Debug)]
pub struct S3Download {
    key: String,
    received_bytes: u64,
    size_bytes: Option<u64>,
    /// The `ETag` of the first part, which ensures that all parts belong to the same version of the object.
    etag: Option<String>,
}

impl S3Download {
    #[must_use]
    pub fn new(key: &str) -> Self {
        Self {
            key: key.to_owned(),
            received_bytes: 0,
            size_bytes: None,
            etag: None,
        }
    }

    /// Returns the size of the object, which is known after the first part.
    #[must_use]
    pub const fn size_bytes(&self) -> Option<u64> {
        self.size_bytes
    }

    /// Checks that `response` continues the download, and records its progress.
    fn advance(&mut self, response: &CloudResponse) -> Result<(), S3Error> {
        let length = response.body.len() as u64;
        let range = if response.status == StatusCode::PARTIAL_CONTENT {
            let range = response.header("content-range").and_then(parse_range);
            range.filter(|_| length > 0)
        } else {
            Some((0, length))
        };
        let continues = |(first, size): &(u64, u64)| {
            *first == self.received_bytes
                && first + length <= *size
                && self.size_bytes.is_none_or(|known| known == *size)
        };
        let (_, size_bytes) = range.filter(continues).ok_or_else(|| {
            S3Error::invalid_response(OPERATION, "it does not contain the requested range")
        })?;
        if size_bytes > OBJECT_BYTES_MAX {
            return Err(S3Error::TooLarge(size_bytes));
        }
        if self.size_bytes.replace(size_bytes).is_none() {
            self.etag = response.header("etag").map(str::to_owned);
        }
        self.received_bytes += length;
        Ok(())
    }
}

impl S3Client {
    /// Returns the next part of an object, or `None` after the last part.
    pub async fn next_part(&mut self, download: &mut S3Download) -> Result<Option<Bytes>, S3Error> {
        let first = download.received_bytes;
        if download.size_bytes == Some(first) {
            return Ok(None);
        }
        let mut request = S3Request::new(OPERATION, "s3:GetObject", Method::GET, &download.key);
        let range = format!("bytes={first}-{}", first + PART_BYTES - 1);
        request.headers.insert("range".to_owned(), range);
        let condition = download
            .etag
            .clone()
            .map(|etag| ("if-match".to_owned(), etag));
        request.headers.extend(condition);
        request.timeout = TRANSFER_TIMEOUT;
        let response = match self.send(&request).await {
            // An empty object has no range.
            Err(S3Error::Refused {
                status: StatusCode::RANGE_NOT_SATISFIABLE,
                ..
            }) if first == 0 => return Ok(None),
            result => result?,
        };
        download.advance(&response)?;
        Ok(Some(response.body))
    }
}

/// Parses `bytes FIRST-LAST/SIZE` into the first position and the size of the object.
fn parse_range(header: &str) -> Option<(u64, u64)> {
    let (range, size) = header.strip_prefix("bytes ")?.split_once('/')?;
    let (first, _) = range.split_once('-')?;
    Some((first.parse().ok()?, size.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    fn response(range: Option<&str>, body: &'static str) -> CloudResponse {
        let mut headers = HeaderMap::new();
        headers.extend(range.map(|range| (http::header::CONTENT_RANGE, range.parse().unwrap())));
        CloudResponse {
            status: range.map_or(StatusCode::OK, |_| StatusCode::PARTIAL_CONTENT),
            headers,
            body: body.into(),
        }
    }

    #[test]
    fn only_the_next_range_of_the_same_object_is_accepted() {
        let mut download = S3Download::new("a");
        download
            .advance(&response(Some("bytes 0-1/4"), "ab"))
            .unwrap();
        for (range, body) in [
            (Some("bytes 0-1/4"), "ab"),
            (Some("bytes 2-3/5"), "cd"),
            (Some("bytes 2-4/4"), "cde"),
            (Some("bytes 2-3/4"), ""),
            (Some("bytes 2-3/*"), "cd"),
            (None, "abcd"),
        ] {
            assert!(
                download.advance(&response(range, body)).is_err(),
                "{range:?}"
            );
        }
        download
            .advance(&response(Some("bytes 2-3/4"), "cd"))
            .unwrap();
        assert_eq!(download.size_bytes(), Some(download.received_bytes));
    }

    #[test]
    fn first_response_may_contain_the_whole_object() {
        let mut download = S3Download::new("a");
        download.advance(&response(None, "abcd")).unwrap();
        assert_eq!(
            (download.size_bytes(), download.received_bytes),
            (Some(4), 4)
        );
    }

    #[test]
    fn object_above_the_limit_is_rejected() {
        let huge = response(Some("bytes 0-1/99999999999"), "ab");
        let result = S3Download::new("a").advance(&huge);
        assert!(matches!(result, Err(S3Error::TooLarge(_))));
    }
}
