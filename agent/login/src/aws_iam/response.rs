//! Parses the XML responses of STS and IAM.
//!
//! Elements are found by their exact path, because other parts of a response can contain text that the caller chose.

use std::collections::BTreeMap;

use roxmltree::{Document, Node};

use super::request::AwsOperation;

/// Maximum number of characters of AWS's error code and message to repeat.
const SHOWN_CHARS_MAX: usize = 300;

/// The result of `sts:GetCallerIdentity`.
#[derive(Debug)]
pub struct IamCaller {
    pub arn: String,
    user_id: String,
    pub(super) account: String,
}

/// The result of `iam:GetRole` or `iam:GetUser`.
pub(super) struct IamEntity {
    pub(super) id: String,
    /// Unlike the ARN from STS, this ARN includes a role's path.
    pub(super) arn: String,
    pub(super) path: String,
    pub(super) tags: BTreeMap<String, String>,
}

/// An error response of AWS.
pub(super) struct AwsRefusal {
    pub(super) code: String,
    pub(super) message: String,
}

impl IamCaller {
    /// Parses the body of a successful response. The error describes what the body lacks.
    pub fn parse(text: &str) -> Result<Self, String> {
        let document = parse_xml(text)?;
        let path = ["GetCallerIdentityResponse", "GetCallerIdentityResult"];
        let result = element(document.root(), &path)?;
        Ok(Self {
            arn: text_of(result, "Arn")?,
            user_id: text_of(result, "UserId")?,
            account: text_of(result, "Account")?,
        })
    }

    /// Returns the unique ID of the role or user, without the session name of an assumed role.
    pub(super) fn entity_id(&self) -> &str {
        self.user_id.split(':').next().unwrap_or_default()
    }
}

impl IamEntity {
    pub(super) fn parse(text: &str, operation: AwsOperation) -> Result<Self, String> {
        let (path, id) = if operation == AwsOperation::GetUser {
            (["GetUserResponse", "GetUserResult", "User"], "UserId")
        } else {
            (["GetRoleResponse", "GetRoleResult", "Role"], "RoleId")
        };
        let document = parse_xml(text)?;
        let entity = element(document.root(), &path)?;
        let members = element(entity, &["Tags"]).into_iter();
        let members = members.flat_map(|tags| tags.children().filter(Node::is_element));
        let tags = members.map(|tag| {
            let value = text_of(tag, "Value").unwrap_or_default();
            Ok((text_of(tag, "Key")?, value))
        });
        Ok(Self {
            id: text_of(entity, id)?,
            arn: text_of(entity, "Arn")?,
            path: text_of(entity, "Path")?,
            tags: tags.collect::<Result<_, String>>()?,
        })
    }
}

impl AwsRefusal {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let document = parse_xml(text).ok()?;
        let error = element(document.root(), &["ErrorResponse", "Error"]).ok()?;
        // Keep only the first line. After a wrong signature, the other lines repeat the request with its session token.
        let first_line = |text: String| -> String {
            let line = text.trim().lines().next().unwrap_or_default();
            let line = line.trim_end_matches('.');
            line.chars().take(SHOWN_CHARS_MAX).collect()
        };
        Some(Self {
            code: first_line(text_of(error, "Code").ok()?),
            message: first_line(text_of(error, "Message").unwrap_or_default()),
        })
    }
}

fn parse_xml(text: &str) -> Result<Document<'_>, String> {
    Document::parse(text.trim()).map_err(|_| "it is not XML".to_owned())
}

/// Follows `path` from `parent`. Each name must match exactly one child.
fn element<'a, 'i>(parent: Node<'a, 'i>, path: &[&str]) -> Result<Node<'a, 'i>, String> {
    path.iter().try_fold(parent, |parent, name| {
        let children = parent.children();
        let mut named = children.filter(|child| child.tag_name().name() == *name);
        match (named.next(), named.next()) {
            (Some(only), None) => Ok(only),
            _ => Err(format!("it does not have exactly one element {name}")),
        }
    })
}

fn text_of(parent: Node<'_, '_>, name: &str) -> Result<String, String> {
    let text = element(parent, &[name])?.text();
    text.map(str::to_owned)
        .ok_or_else(|| format!("its element {name} is empty"))
}
