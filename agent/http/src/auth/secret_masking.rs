//! Removes the secrets of tokens from what is logged about a request.
//!
//! Clients send a secret where an accessor id or a name belongs, and errors and audit events repeat such names.
//!
//! Owns: finding secrets in a text. A server knows all of them, a client agent those in use there.
//! Never: changes a response.

use weft_catalog::ReadTrace;
use weft_catalog::acl::secret_hash;

use crate::api::HttpApi;

const MASK: &str = "<hidden>";
/// Shorter words are not looked up: `root` or `web` as a secret would hide every such name, and say so.
const SECRET_BYTES_MIN: usize = 16;
/// Maximum number of words of one text that are looked up; further ones are masked.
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
