//! Parses the argument that names an archive, a directory or a prefix.

use std::fmt;
use std::path::{Path, PathBuf};

use weft_cli::failure::CliFailure;
use weft_discovery::S3Url;

/// Path argument that selects standard input or standard output.
pub(super) const STANDARD_STREAM: &str = "-";
const OTHER_URL_HINT: &str = "use s3://BUCKET/KEY, with -s3-endpoint for storage outside of AWS. \
                              Or pass -, and pipe the archive from or to a program such as curl";

/// The place that a command reads from or writes to.
#[derive(Debug)]
pub(super) enum ArchiveLocation {
    /// Standard input or standard output.
    Stream,
    Path(PathBuf),
    Bucket(S3Url),
}

impl ArchiveLocation {
    /// Parses an argument. An error never quotes a URL, which may contain credentials.
    pub(super) fn parse(argument: &Path, has_s3_flags: bool) -> Result<Self, CliFailure> {
        let text = argument.to_string_lossy();
        match scheme(&text) {
            Some("s3") if argument.to_str().is_none() => {
                Err(CliFailure::usage("invalid S3 URL: it is not UTF-8"))
            }
            Some("s3") => text
                .parse::<S3Url>()
                .map(Self::Bucket)
                .map_err(|error| CliFailure::usage(error.to_string())),
            Some(other) => {
                let message = format!("URLs that begin with {other}:// are not supported");
                Err(CliFailure::usage(message).hint(OTHER_URL_HINT))
            }
            None if has_s3_flags => Err(CliFailure::usage(
                "the -s3-… flags need a URL that begins with s3://",
            )),
            None if text == STANDARD_STREAM => Ok(Self::Stream),
            None => Ok(Self::Path(argument.to_owned())),
        }
    }
}

impl fmt::Display for ArchiveLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stream => f.write_str(STANDARD_STREAM),
            Self::Path(path) => write!(f, "{}", path.display()),
            Self::Bucket(url) => write!(f, "{url}"),
        }
    }
}

fn scheme(text: &str) -> Option<&str> {
    let (scheme, _) = text.split_once("://")?;
    let is_word = !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_word.then_some(scheme)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str, has_s3_flags: bool) -> Result<ArchiveLocation, String> {
        ArchiveLocation::parse(Path::new(text), has_s3_flags).map_err(|error| error.to_string())
    }

    #[test]
    fn only_a_scheme_makes_an_argument_a_url() {
        assert!(matches!(parsed("-", false), Ok(ArchiveLocation::Stream)));
        assert!(matches!(
            parsed("s3://b/", true),
            Ok(ArchiveLocation::Bucket(_))
        ));
        for path in ["s3", "s3:backup", "./s3://b/"] {
            assert!(matches!(parsed(path, false), Ok(ArchiveLocation::Path(_))));
        }
    }

    #[test]
    fn other_urls_and_unused_flags_are_rejected() {
        assert_eq!(
            parsed("https://a.test/b?X-Amz-Signature=1", false).unwrap_err(),
            "URLs that begin with https:// are not supported"
        );
        assert!(
            parsed("backup.snap", true)
                .unwrap_err()
                .contains("need a URL")
        );
    }
}
