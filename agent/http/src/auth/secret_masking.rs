//! Masks token secrets in request logs.
//!
//! Clients sometimes send a secret in place of an accessor ID or a name, and such values are echoed in errors and audit
//! events.
//!
//! A server can detect every secret. A client agent can only detect the secrets that are used on that agent. Responses
//! are not modified.

use weft_catalog::ReadTrace;
use weft_catalog::acl::secret_hash;

use crate::api::HttpApi;

const MASK: &str = "<hidden>";
/// Minimum length of a word that is checked for being a secret. Masking a short secret such as `root` or `web` would
/// hide every name with that spelling and thereby reveal the secret.
const SECRET_BYTES_MIN: usize = 16;
/// Maximum number of words to look up per string. The rest of the string is masked.
const WORDS_MAX: usize = 256;

impl HttpApi {
    pub(crate) fn without_secrets(&self, text: &str) -> String {
        if !self.deps.access.is_enabled() {
            return text.to_owned();
        }
        let state = self.deps.backend.state();
        let trace = ReadTrace::off();
        let is_secret = |word: &str| {
            state
                .read(&trace)
                .acl_token_by_hash(&secret_hash(word))
                .rows
                .is_some()
                || self.deps.access.is_known_secret(word)
        };
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c));
        let mut masked = text.to_owned();
        for (nth, word) in words
            .filter(|word| word.len() >= SECRET_BYTES_MIN)
            .enumerate()
        {
            if nth == WORDS_MAX {
                masked.truncate(masked.find(word).unwrap_or_default());
                return masked + MASK;
            }
            if is_secret(word) {
                masked = masked.replace(word, MASK);
            }
        }
        masked
    }
}
