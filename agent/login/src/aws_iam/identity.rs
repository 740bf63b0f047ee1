//! IAM roles and users, and the fields that binding rules can read from them.

use std::collections::BTreeMap;

use weft_catalog::filter::{Selectable, SelectedValue, SelectorType};

use super::response::{IamCaller, IamEntity};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IamPrincipalKind {
    Role,
    User,
}

/// The role or user that an ARN from `sts:GetCallerIdentity` names.
#[derive(Debug)]
pub struct IamPrincipal {
    pub kind: IamPrincipalKind,
    pub name: String,
    /// `aws`, or another partition such as `aws-cn`.
    pub partition: String,
    account: String,
}

/// A verified role or user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IamIdentity {
    name: String,
    id: String,
    account: String,
    /// `None` without `EnableIAMEntityDetails`.
    path: Option<String>,
    /// Has an entry for each of the `IAMEntityTags`. As in Consul, the value is empty if the entity lacks the tag.
    tags: BTreeMap<String, String>,
}

impl IamPrincipal {
    /// Fails for other principals, such as an account's root user or a federated user.
    pub fn parse(arn: &str) -> Result<Self, String> {
        let unsupported = || format!("{arn} is neither an IAM role nor an IAM user");
        let parts: Vec<&str> = arn.split(':').collect();
        let ["arn", partition, "iam" | "sts", _, account, resource] = parts[..] else {
            return Err(unsupported());
        };
        let segments: Vec<&str> = resource.split('/').collect();
        let (kind, name) = match segments[..] {
            ["assumed-role", name, _] | ["role", .., name] => (IamPrincipalKind::Role, name),
            ["user", .., name] => (IamPrincipalKind::User, name),
            _ => return Err(unsupported()),
        };
        if [partition, account, name].contains(&"") {
            return Err(unsupported());
        }
        Ok(Self {
            kind,
            name: name.to_owned(),
            partition: partition.to_owned(),
            account: account.to_owned(),
        })
    }

    /// Returns the ARN without a path or session name. STS does not report the path of a role.
    pub(super) fn canonical_arn(&self) -> String {
        let kind = match self.kind {
            IamPrincipalKind::Role => "role",
            IamPrincipalKind::User => "user",
        };
        format!(
            "arn:{}:iam::{}:{kind}/{}",
            self.partition, self.account, self.name
        )
    }
}

impl IamIdentity {
    pub(super) fn new(caller: &IamCaller, principal: &IamPrincipal) -> Self {
        Self {
            name: principal.name.clone(),
            id: caller.entity_id().to_owned(),
            account: caller.account.clone(),
            ..Self::default()
        }
    }

    /// Returns an identity with empty values, which has the variables of an auth method with these settings.
    pub(crate) fn blank(has_details: bool, tags: &[String]) -> Self {
        let tags = tags.iter().map(|tag| (tag.clone(), String::new()));
        Self {
            path: has_details.then(String::new),
            tags: tags.collect(),
            ..Self::default()
        }
    }

    pub(super) fn add_details(&mut self, entity: &IamEntity, tags: &[String]) {
        self.path = Some(entity.path.clone());
        for tag in tags {
            let value = entity.tags.get(tag).cloned().unwrap_or_default();
            self.tags.insert(tag.clone(), value);
        }
    }

    /// Returns the values for `${…}` in binding rules.
    pub(crate) fn variables(&self) -> BTreeMap<String, String> {
        let fields = ["entity_name", "entity_id", "account_id"];
        let fields = fields
            .into_iter()
            .chain(self.path.as_ref().map(|_| "entity_path"))
            .filter_map(|name| Some((name.to_owned(), self.field(name)?.to_owned())));
        let tags = self.tags.iter();
        let tags = tags.map(|(tag, value)| (format!("entity_tags.{tag}"), value.clone()));
        fields.chain(tags).collect()
    }

    /// Returns `true` if some auth method of this type can have a variable with this name.
    pub(crate) fn is_variable(name: &str) -> bool {
        let tag = name.strip_prefix("entity_tags.");
        Self::default().field(name).is_some() || tag.is_some_and(|tag| !tag.is_empty())
    }

    fn field(&self, name: &str) -> Option<&str> {
        match name {
            "entity_name" => Some(&self.name),
            "entity_id" => Some(&self.id),
            "account_id" => Some(&self.account),
            "entity_path" => Some(self.path.as_deref().unwrap_or_default()),
            _ => None,
        }
    }
}

impl Selectable for IamIdentity {
    fn kind(selector: &[&str]) -> Option<SelectorType> {
        match selector {
            ["entity_tags"] => Some(SelectorType::Map),
            ["entity_tags", _] => Some(SelectorType::Text),
            [name] => Self::default().field(name).map(|_| SelectorType::Text),
            _ => None,
        }
    }

    fn any(&self, selector: &[&str], test: &mut dyn FnMut(SelectedValue<'_>) -> bool) -> bool {
        match selector {
            ["entity_tags"] => test(SelectedValue::Map(&self.tags)),
            ["entity_tags", tag] => {
                let value = self.tags.get(*tag);
                test(value.map_or(SelectedValue::Missing, |text| SelectedValue::Text(text)))
            }
            [name] => self
                .field(name)
                .is_some_and(|text| test(SelectedValue::Text(text))),
            _ => false,
        }
    }
}
