//! Decides which Windows accounts may access a private file. This module makes no system calls.
//!
//! Accounts are identified by their security identifiers (SIDs), and new ACLs are written in the Security Descriptor
//! Definition Language (SDDL).

/// The SID of `NT SERVICE\weft`, as `sc.exe showsid weft` prints it. Windows derives a service's SID from its name, and
/// adds the SID to the service's token whichever account the service runs as.
pub(super) const SERVICE_SID: &str = "S-1-5-80-348836844-1836164368-838762147-2955617978-316002133";
pub(super) const EVERYONE_SID: &str = "S-1-1-0";
/// `FILE_ALL_ACCESS`.
pub(super) const FULL_ACCESS: u32 = 0x1f_01ff;
/// `FILE_GENERIC_READ | FILE_GENERIC_EXECUTE`.
pub(super) const READ_ACCESS: u32 = 0x12_00a9;

const SYSTEM_SID: &str = "S-1-5-18";
const ADMINISTRATORS_SID: &str = "S-1-5-32-544";
/// `CREATOR OWNER` and `OWNER RIGHTS`, which stand for a file's owner.
const OWNER_SIDS: [&str; 2] = ["S-1-3-0", "S-1-3-4"];

/// The owner of a file, and the entries of its ACL that allow access.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AccessList {
    pub(super) owner: String,
    pub(super) grants: Vec<AccessGrant>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AccessGrant {
    pub(super) sid: String,
    pub(super) rights: u32,
}

impl AccessList {
    /// Returns the first account with access, other than `own_user`, the service and the administrators.
    pub(super) fn outsider(&self, own_user: &str) -> Option<&str> {
        let mut sids = self.grants.iter().map(|grant| grant.sid.as_str());
        sids.find(|sid| !is_trusted(sid, own_user) && !OWNER_SIDS.contains(sid))
    }

    /// Returns the owner, unless the owner is trusted. An owner can always change the ACL.
    pub(super) fn untrusted_owner(&self, own_user: &str) -> Option<&str> {
        (!is_trusted(&self.owner, own_user)).then_some(&self.owner)
    }

    /// Returns the account, besides the administrators, that may access a private file in this directory.
    ///
    /// In the service's directories, that account is the service. A file that an administrator creates there therefore
    /// remains readable by the service.
    pub(super) fn grant_for_private_child(&self, own_user: &str) -> AccessGrant {
        let service = self.grants.iter().find(|grant| grant.sid == SERVICE_SID);
        service.cloned().unwrap_or_else(|| AccessGrant {
            sid: own_user.to_owned(),
            rights: FULL_ACCESS,
        })
    }
}

impl AccessGrant {
    /// Returns an ACL that allows only this grant, `SYSTEM` and the administrators. The ACL is protected, so it inherits
    /// no entries. New files inherit the entries of a directory's ACL.
    pub(super) fn private_sddl(&self, is_directory: bool) -> String {
        let inherit = if is_directory { "OICI" } else { "" };
        let Self { sid, rights } = self;
        format!("D:P(A;{inherit};FA;;;SY)(A;{inherit};FA;;;BA)(A;{inherit};{rights:#x};;;{sid})")
    }
}

fn is_trusted(sid: &str, own_user: &str) -> bool {
    [SYSTEM_SID, ADMINISTRATORS_SID, SERVICE_SID, own_user].contains(&sid)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALICE: &str = "S-1-5-21-1-2-3-1001";
    const BOB: &str = "S-1-5-21-1-2-3-1002";
    const USERS: &str = "S-1-5-32-545";

    fn list(owner: &str, sids: &[&str]) -> AccessList {
        let grant = |sid: &&str| AccessGrant {
            sid: (*sid).to_owned(),
            rights: READ_ACCESS,
        };
        AccessList {
            owner: owner.to_owned(),
            grants: sids.iter().map(grant).collect(),
        }
    }

    #[test]
    fn groups_and_other_users_are_outsiders() {
        let trusted = [
            SYSTEM_SID,
            ADMINISTRATORS_SID,
            SERVICE_SID,
            "S-1-3-0",
            ALICE,
        ];
        assert_eq!(list(ALICE, &trusted).outsider(ALICE), None);
        for other in [USERS, EVERYONE_SID, BOB, "S-1-5-80-0"] {
            assert_eq!(list(ALICE, &[ALICE, other]).outsider(ALICE), Some(other));
        }
    }

    #[test]
    fn directory_created_by_another_user_has_untrusted_owner() {
        assert_eq!(list(BOB, &[]).untrusted_owner(ALICE), Some(BOB));
        assert_eq!(list(ADMINISTRATORS_SID, &[]).untrusted_owner(ALICE), None);
    }

    #[test]
    fn private_file_in_shared_directory_is_granted_to_its_creator() {
        let grant = list(SYSTEM_SID, &[USERS]).grant_for_private_child(ALICE);
        assert_eq!(
            grant.private_sddl(false),
            format!("D:P(A;;FA;;;SY)(A;;FA;;;BA)(A;;0x1f01ff;;;{ALICE})")
        );
    }

    #[test]
    fn private_child_of_service_directory_keeps_rights_of_service() {
        let grant = list(SYSTEM_SID, &[SERVICE_SID]).grant_for_private_child(ALICE);
        assert_eq!(
            grant.private_sddl(true),
            format!("D:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;0x1200a9;;;{SERVICE_SID})")
        );
    }
}
