//! Keeps the secrets in a container's environment out of the catalog, which every reader of services sees.

/// Parts of the names of secrets.
const SECRET_WORDS: [&str; 5] = ["pass", "secret", "token", "key", "credential"];
/// Other variables may be the program's own settings, and no pattern finds every secret among those.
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
/// Shorter values occur in any text.
const MASKED_BYTES_MIN: usize = 4;

/// Whether Registrator's setting `name`, in lowercase, may become metadata.
pub(crate) fn is_metadata(name: &str, value: &str, is_variable: bool) -> bool {
    (!is_variable || DESCRIPTIVE_NAMES.contains(&name))
        && !is_secret_name(name)
        && password_in(value).is_none()
}

/// The output of a `HEALTHCHECK` without the secrets among `variables`, which are `NAME=VALUE`.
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

/// The password of `[SCHEME://]USER:PASSWORD@HOST`.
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
    fn the_output_of_a_check_has_no_password_of_a_variable() {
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
