//! Expands an auth method's `TokenNameFormat` into a name for the ACL token created by a login.
//!
//! Tokens have no name field, so the name is used as the start of the token's description.
//!
//! See "ACL Auth Methods" in the Nomad HTTP API docs, which describes the same setting.

use weft_proto::v1;

use crate::claims::LoginClaims;
use crate::error::LoginError;
use crate::settings::MethodSettings;
use crate::template::render;

/// Maximum length of a token name, in characters.
const NAME_CHARS_MAX: usize = 256;

/// Returns the name for the token created by a login. Returns `None` if the method has no `TokenNameFormat`, or if the
/// format uses a variable that is no longer mapped.
#[must_use]
pub fn token_name(method: &v1::AclAuthMethod, claims: &LoginClaims) -> Option<String> {
    if method.token_name_format.is_empty() {
        return None;
    }
    let value = |name: &str| {
        let value = method_variable(method, name);
        value.or_else(|| claims.variable(name).map(str::to_owned))
    };
    let name = render(&method.token_name_format, &value).ok()?;
    let name = name.chars().filter(|letter| !letter.is_control());
    Some(name.take(NAME_CHARS_MAX).collect())
}

/// Validates the `TokenNameFormat` of `method`.
///
/// Fails with [`LoginError::Invalid`].
pub(crate) fn check_token_name_format(
    method: &v1::AclAuthMethod,
    settings: &MethodSettings,
) -> Result<(), LoginError> {
    let variables = settings.variables();
    let value = |name: &str| {
        let is_known = method_variable(method, name).is_some() || variables.contains(name);
        is_known.then(String::new)
    };
    render(&method.token_name_format, &value)
        .map(drop)
        .map_err(|error| LoginError::invalid_method(format!("invalid TokenNameFormat: {error}")))
}

fn method_variable(method: &v1::AclAuthMethod, name: &str) -> Option<String> {
    match name {
        "auth_method_type" => Some(method.r#type.clone()),
        "auth_method_name" => Some(method.name.clone()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;
    use crate::claims::ClaimMappings;

    #[test]
    fn token_name_interpolates_method_and_claim_variables() {
        let names = [("team".to_owned(), "team".to_owned())];
        let mappings = ClaimMappings::new(names.into(), BTreeMap::new()).unwrap();
        let claims = json!({"team": "Pay\n"});
        let claims = LoginClaims::from_token_claims(&claims, &mappings, BTreeMap::new()).unwrap();
        let name = |format: &str| {
            let method = v1::AclAuthMethod {
                name: "ci".into(),
                r#type: "jwt".into(),
                token_name_format: format.into(),
                ..v1::AclAuthMethod::default()
            };
            token_name(&method, &claims)
        };
        let format = "${auth_method_type}-${auth_method_name}-${value.team}";
        assert_eq!(name(format).unwrap(), "jwt-ci-Pay");
        assert_eq!(name(""), None);
        assert_eq!(name("${value.gone}"), None);
    }
}
