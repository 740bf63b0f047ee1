//! Prevents secrets in a container's environment from leaking into the catalog, which is visible to every token that
//! can read services.

/// Substrings that mark a variable name as a secret.
const SECRET_WORDS: [&str; 5] = ["pass", "secret", "token", "key", "credential"];
/// Allowlist of environment variable names that may become metadata. Other variables may be application settings, and
/// no pattern can detect every secret among them.
const DESCRIPTIVE_NAMES: [&str; 12] = [
    "cluster",
    "datacenter",
    "env",
    "environment",
    "group",
    "owner",
    "region",
    "role",
    "stage",
    "team",
    "version",
    "zone",
];
/// Minimum length of a secret to mask. Shorter values would match unrelated text.
const MASKED_BYTES_MIN: usize = 4;

/// Returns `true` if the Registrator setting `name` (in lowercase) may be published as metadata.
pub(crate) fn is_metadata(name: &str, value: &str, is_variable: bool) -> bool {
    (!is_variable || DESCRIPTIVE_NAMES.contains(&name))
        && !is_secret_name(name)
        && password_in(value).is_none()
}

/// Masks secrets from `variables` (given as `NAME=VALUE`) in the output of a `HEALTHCHECK`.
pub(crate) fn masked(output: &str, variables: &[String]) -> String {
    let pairs = variables
        .iter()
        .filter_map(|variable| variable.split_once('='));
    let secrets = pairs.filter_map(|(name, value)| {
        let name = name.to_ascii_lowercase();
        let is_secret = is_secret_name(&name)
            || ["_pwd", "_pw", "_auth", "_dsn"]
                .iter()
                .any(|end| name.ends_with(end));
        password_in(value).or(is_secret.then_some(value))
    });
    secrets
        .filter(|secret| secret.len() >= MASKED_BYTES_MIN)
        .fold(output.to_owned(), |text, secret| {
            text.replace(secret, "***")
        })
}

fn is_secret_name(name: &str) -> bool {
    SECRET_WORDS.iter().any(|word| name.contains(word))
}

/// Extracts the password from `[SCHEME://]USER:PASSWORD@HOST`.
fn password_in(value: &str) -> Option<&str> {
    let (user, _) = value
        .split_once("://")
        .map_or(value, |(_, rest)| rest)
        .rsplit_once('@')?;
    Some(user.split_once(':')?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_from_environment_are_masked_in_check_output() {
        let variables = [
            "DATABASE_URL=postgres://app:first@db/app",
            "MYSQL_PWD=second",
            "API_KEY=1",
            "HOST=cache",
        ]
        .map(str::to_owned);
        assert_eq!(
            masked("postgres://app:first@db/app -psecond cache:1", &variables),
            "postgres://app:***@db/app -p*** cache:1"
        );
    }
}
