//! Fetches the items for `list` commands, and prints a note if there are no items.

use bytes::Bytes;
use http::Method;
use serde_json::Value;

use crate::client::{AgentHttpClient, QueryParameters};
use crate::failure::CliFailure;
use crate::output::{OutputFormat, note};

/// Fetches the items for a `list` command, and prints a note if the list is empty. `plural` is the noun for the items
/// in that note.
pub(crate) async fn read_list(
    client: &AgentHttpClient,
    path: &str,
    query: QueryParameters<'_>,
    plural: &str,
) -> Result<Value, CliFailure> {
    let response = client.call(Method::GET, path, query, Bytes::new()).await?;
    let list = response.json()?;
    if list.as_array().is_none_or(Vec::is_empty) {
        crate::namespace_lookup::require_selected(client).await?;
        note_empty_list(client, plural, response.is_filtered_by_acls());
    }
    Ok(list)
}

/// Prints a note about an empty list to standard error, in text output only. Prints nothing if ACLs may have filtered
/// out all items, because [`crate::with_client`] reports that case.
pub(crate) fn note_empty_list(client: &AgentHttpClient, plural: &str, is_filtered: bool) {
    if client.format() == OutputFormat::Table && client.empty_result_explanation().is_none() {
        note!("{}", empty_list_text(plural, is_filtered));
    }
}

fn empty_list_text(plural: &str, is_filtered: bool) -> String {
    if is_filtered {
        format!("No {plural} found that the token has permission to read.")
    } else {
        format!("No {plural} found.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_list_message_mentions_permissions_when_filtered_by_acls() {
        assert_eq!(empty_list_text("roles", false), "No roles found.");
        assert!(empty_list_text("roles", true).contains("permission"));
    }
}
