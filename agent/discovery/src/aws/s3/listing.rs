//! Lists objects with `ListObjectsV2`.

use http::Method;
use roxmltree::{Document, Node};

use super::client::{S3Client, S3Request};
use super::error::S3Error;
use crate::PAGES_MAX;
use crate::aws::child_text;

const OPERATION: &str = "ListObjectsV2";

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Object {
    pub key: String,
    pub size_bytes: u64,
}

impl S3Client {
    /// Returns the objects with a key that begins with `prefix` and has no further slash.
    ///
    /// Never returns a partial listing. Fails if the listing has more than 100 pages, usually of 1,000 objects each.
    pub async fn list(&mut self, prefix: &str) -> Result<Vec<S3Object>, S3Error> {
        let mut objects = Vec::new();
        let mut token: Option<String> = None;
        for _ in 0..PAGES_MAX {
            let mut request = S3Request::new(OPERATION, "s3:ListBucket", Method::GET, "");
            request.query = vec![("list-type", "2"), ("delimiter", "/"), ("prefix", prefix)];
            let continuation = token.as_deref().map(|token| ("continuation-token", token));
            request.query.extend(continuation);
            let page = S3ListingPage::parse(&self.send(&request).await?.text())
                .map_err(|cause| S3Error::invalid_response(OPERATION, cause))?;
            objects.extend(page.objects);
            token = page.next_token;
            if token.is_none() {
                return Ok(objects);
            }
        }
        let cause = format!("the listing has more than {PAGES_MAX} pages");
        Err(S3Error::invalid_response(OPERATION, cause))
    }
}

#[derive(Debug)]
struct S3ListingPage {
    objects: Vec<S3Object>,
    next_token: Option<String>,
}

impl S3ListingPage {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let document = Document::parse(text).map_err(|_| "it is not valid XML")?;
        let root = document.root_element();
        if root.tag_name().name() != "ListBucketResult" {
            return Err("it is not a listing of objects");
        }
        let next_token = match child_text(root, "IsTruncated") {
            Some("true") => Some(
                child_text(root, "NextContinuationToken")
                    .ok_or("it is truncated, but has no continuation token")?,
            ),
            _ => None,
        };
        let objects: Option<Vec<S3Object>> = root
            .children()
            .filter(|node| node.tag_name().name() == "Contents")
            .map(parse_object)
            .collect();
        Ok(Self {
            objects: objects.ok_or("an object has no key or no size")?,
            next_token: next_token.map(str::to_owned),
        })
    }
}

fn parse_object(node: Node<'_, '_>) -> Option<S3Object> {
    Some(S3Object {
        key: child_text(node, "Key")?.to_owned(),
        size_bytes: child_text(node, "Size")?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_has_objects_and_a_token() {
        let page = S3ListingPage::parse(
            "<ListBucketResult xmlns='urn:s3'><IsTruncated>true</IsTruncated>\
             <NextContinuationToken>t</NextContinuationToken>\
             <Contents><Key>a&amp;b</Key><Size>7</Size></Contents>\
             <CommonPrefixes><Prefix>c/</Prefix></CommonPrefixes></ListBucketResult>",
        )
        .unwrap();
        let object = S3Object {
            key: "a&b".to_owned(),
            size_bytes: 7,
        };
        assert_eq!(page.objects, [object]);
        assert_eq!(page.next_token.as_deref(), Some("t"));
    }

    #[test]
    fn other_documents_are_not_empty_listings() {
        for text in [
            "",
            "<html/>",
            "<ListAllMyBucketsResult/>",
            "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
            "<ListBucketResult><Contents><Key>a</Key></Contents></ListBucketResult>",
        ] {
            assert!(S3ListingPage::parse(text).is_err(), "{text}");
        }
    }
}
