//! Reads and writes the ACLs of files. `access_list` decides their contents.

use std::ffi::c_void;
use std::io;
use std::os::windows::io::{AsRawHandle as _, FromRawHandle as _, OwnedHandle};
use std::path::Path;
use std::ptr::{null, null_mut};

use windows_sys::Win32::Foundation::LocalFree;
use windows_sys::Win32::Security::Authorization::{
    ConvertSidToStringSidW, ConvertStringSecurityDescriptorToSecurityDescriptorW,
    GetNamedSecurityInfoW, SDDL_REVISION_1, SE_FILE_OBJECT, SetNamedSecurityInfoW,
};
use windows_sys::Win32::Security::{
    ACCESS_ALLOWED_ACE, ACL, DACL_SECURITY_INFORMATION, GetAce, GetSecurityDescriptorDacl,
    GetTokenInformation, OWNER_SECURITY_INFORMATION, PROTECTED_DACL_SECURITY_INFORMATION, PSID,
    SECURITY_ATTRIBUTES, SetFileSecurityW, TOKEN_QUERY, TOKEN_USER, TokenUser,
};
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};

use super::files::wide_path;
use super::{check, check_code, size_u32, wide};
use crate::platform::access_list::{AccessGrant, AccessList, EVERYONE_SID, FULL_ACCESS};

/// `ACCESS_ALLOWED_ACE_TYPE` and `ACCESS_ALLOWED_CALLBACK_ACE_TYPE`, whose entries start with the same fields.
const ALLOWING_ENTRY_TYPES: [u8; 2] = [0, 9];

/// Memory that a Windows function has allocated with `LocalAlloc`.
struct LocalMemory(*mut c_void);

impl Drop for LocalMemory {
    fn drop(&mut self) {
        // SAFETY: the pointer is null or an allocation that this value owns.
        unsafe { LocalFree(self.0) };
    }
}

/// A security descriptor that contains an ACL.
pub(super) struct SecurityDescriptor(LocalMemory);

impl SecurityDescriptor {
    /// Returns the descriptor for a new private file or directory at `path`.
    pub(super) fn private(path: &Path, is_directory: bool) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        // Without the parent's ACL, the file is granted to its creator, which is also private.
        let parent = path.parent().and_then(|parent| access_list(parent).ok());
        let grant = parent
            .unwrap_or_default()
            .grant_for_private_child(&own_user()?);
        Self::granting(&grant, is_directory)
    }

    pub(super) fn granting(grant: &AccessGrant, is_directory: bool) -> io::Result<Self> {
        Self::parse(&grant.private_sddl(is_directory))
    }

    pub(super) fn parse(sddl: &str) -> io::Result<Self> {
        let sddl = wide(sddl)?;
        let mut memory = LocalMemory(null_mut());
        // SAFETY: `sddl` is null-terminated, and the size is an optional output.
        check(unsafe {
            ConvertStringSecurityDescriptorToSecurityDescriptorW(
                sddl.as_ptr(),
                SDDL_REVISION_1,
                &raw mut memory.0,
                null_mut(),
            )
        })?;
        Ok(Self(memory))
    }

    /// Returns attributes for creating a file. They are valid while `self` exists.
    pub(super) const fn attributes(&self) -> SECURITY_ATTRIBUTES {
        SECURITY_ATTRIBUTES {
            nLength: size_u32::<SECURITY_ATTRIBUTES>(),
            lpSecurityDescriptor: self.0.0,
            bInheritHandle: 0,
        }
    }

    /// Replaces the ACL of an existing file. For a directory, Windows also updates the inherited entries of its files.
    pub(super) fn apply_to(&self, path: &Path) -> io::Result<()> {
        let path = wide_path(path)?;
        let mut acl = null_mut();
        let [mut is_present, mut is_default] = [0; 2];
        // SAFETY: the descriptor is valid, `acl` points into the descriptor, and `path` is null-terminated.
        unsafe {
            check(GetSecurityDescriptorDacl(
                self.0.0,
                &raw mut is_present,
                &raw mut acl,
                &raw mut is_default,
            ))?;
            check_code(SetNamedSecurityInfoW(
                path.as_ptr(),
                SE_FILE_OBJECT,
                DACL_SECURITY_INFORMATION | PROTECTED_DACL_SECURITY_INFORMATION,
                null_mut(),
                null_mut(),
                acl,
                null(),
            ))?;
            // Wine ignores the protection above, and adds the parent's entries. This call never inherits, but would not
            // update a directory's files.
            check(SetFileSecurityW(
                path.as_ptr(),
                DACL_SECURITY_INFORMATION,
                self.0.0,
            ))
        }
    }
}

pub(super) fn access_list(path: &Path) -> io::Result<AccessList> {
    let path = wide_path(path)?;
    let mut descriptor = LocalMemory(null_mut());
    let mut owner = null_mut();
    let mut acl = null_mut();
    // SAFETY: `path` is null-terminated. `owner` and `acl` point into `descriptor`, which outlives their use.
    unsafe {
        check_code(GetNamedSecurityInfoW(
            path.as_ptr(),
            SE_FILE_OBJECT,
            OWNER_SECURITY_INFORMATION | DACL_SECURITY_INFORMATION,
            &raw mut owner,
            null_mut(),
            &raw mut acl,
            null_mut(),
            &raw mut descriptor.0,
        ))?;
        Ok(AccessList {
            // File systems without ACLs, such as FAT, report no owner.
            owner: if owner.is_null() {
                EVERYONE_SID.to_owned()
            } else {
                sid_text(owner)?
            },
            grants: grants(acl)?,
        })
    }
}

/// # Safety
///
/// `acl` must be null or point to a valid ACL.
unsafe fn grants(acl: *const ACL) -> io::Result<Vec<AccessGrant>> {
    // A file without an ACL is accessible to everyone.
    if acl.is_null() {
        return Ok(vec![AccessGrant {
            sid: EVERYONE_SID.to_owned(),
            rights: FULL_ACCESS,
        }]);
    }
    let mut grants = Vec::new();
    // SAFETY: the ACL is valid. Every entry starts with a header, and an allowing entry ends with a SID.
    unsafe {
        for index in 0..(*acl).AceCount {
            let mut entry = null_mut();
            check(GetAce(acl, index.into(), &raw mut entry))?;
            let entry = entry.cast::<ACCESS_ALLOWED_ACE>();
            if ALLOWING_ENTRY_TYPES.contains(&(*entry).Header.AceType) {
                grants.push(AccessGrant {
                    sid: sid_text((&raw mut (*entry).SidStart).cast())?,
                    rights: (*entry).Mask,
                });
            }
        }
    }
    Ok(grants)
}

/// Returns the SID of the account that this process runs as.
pub(super) fn own_user() -> io::Result<String> {
    let mut token = null_mut();
    // Aligned for `TOKEN_USER`, and large enough for the SID that follows, which has at most 68 bytes.
    let mut buffer = [0_u64; 16];
    let mut length = 0;
    // SAFETY: the token handle is owned once it is open, and the buffer's size is passed with the buffer.
    unsafe {
        check(OpenProcessToken(
            GetCurrentProcess(),
            TOKEN_QUERY,
            &raw mut token,
        ))?;
        let token = OwnedHandle::from_raw_handle(token);
        check(GetTokenInformation(
            token.as_raw_handle(),
            TokenUser,
            buffer.as_mut_ptr().cast(),
            size_u32::<[u64; 16]>(),
            &raw mut length,
        ))?;
        sid_text((*buffer.as_ptr().cast::<TOKEN_USER>()).User.Sid)
    }
}

/// # Safety
///
/// `sid` must point to a valid SID.
unsafe fn sid_text(sid: PSID) -> io::Result<String> {
    let mut text = null_mut();
    // SAFETY: on success, `text` is a null-terminated string that the caller must free.
    unsafe {
        check(ConvertSidToStringSidW(sid, &raw mut text))?;
        let _memory = LocalMemory(text.cast());
        let mut length = 0;
        while *text.add(length) != 0 {
            length += 1;
        }
        let units = std::slice::from_raw_parts(text, length);
        Ok(String::from_utf16_lossy(units))
    }
}
