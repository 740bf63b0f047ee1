//! Parses the ARNs of IAM roles and users.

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
