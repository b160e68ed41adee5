//! The changes of users and roles, with etcd's conditions.

use alloc::string::String;
use alloc::vec::Vec;

use super::AuthError;
use super::accounts::{Accounts, NAME_BYTES_MAX, Permission, ROOT, Secret, User};
use crate::core::codec::to_bytes;
use crate::core::raft::Bytes;

/// A call of etcd's `Auth` service that changes the accounts. Passwords are hashed already.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Change {
    /// Starts to check requests.
    Enable,
    /// Stops checking requests, and invalidates all tokens.
    Disable,
    /// Adds a user without roles.
    AddUser { name: String, password: Option<Secret> },
    /// Deletes a user.
    DeleteUser(String),
    /// Invalidates a user's tokens, and replaces its password if it has one.
    SetPassword { name: String, password: Secret },
    /// Gives a user a role.
    GrantRole { user: String, role: String },
    /// Takes a role from a user.
    RevokeRole { user: String, role: String },
    /// Adds a role without permissions.
    AddRole(String),
    /// Deletes a role, and takes it from all users.
    DeleteRole(String),
    /// Adds a permission to a role, or replaces the one with the same range.
    GrantPermission { role: String, permission: Permission },
    /// Removes the permission with exactly this range.
    RevokePermission { role: String, key: Bytes, range_end: Bytes },
}

impl Change {
    /// Whether this may deny a request that was allowed.
    pub(super) fn may_revoke(&self) -> bool {
        match self {
            Change::Disable | Change::AddUser { .. } | Change::GrantRole { .. } | Change::AddRole(_) => false,
            // A grant replaces the permission for its range, so it can lower the access.
            Change::GrantPermission { .. }
            | Change::Enable
            | Change::DeleteUser(_)
            | Change::SetPassword { .. }
            | Change::RevokeRole { .. }
            | Change::DeleteRole(_)
            | Change::RevokePermission { .. } => true,
        }
    }
}

/// Fails with `error` unless the condition `holds`.
fn require(holds: bool, error: AuthError) -> Result<(), AuthError> {
    if holds { Ok(()) } else { Err(error) }
}

/// Refuses the name of a new user or role if it is empty or too long.
fn check_name(name: &str, if_empty: AuthError) -> Result<(), AuthError> {
    require(!name.is_empty(), if_empty)?;
    require(name.len() <= NAME_BYTES_MAX, AuthError::TooLarge)
}

impl Accounts {
    /// The accounts after a change.
    pub(super) fn changed(&self, change: &Change, bytes_max: usize) -> Result<Accounts, AuthError> {
        // The change works on a copy, so an error may leave it half done.
        let mut next = self.clone();
        next.summary.version += 1;
        let counts_in_etcd = next.apply(change)?;
        next.summary.revision += u64::from(counts_in_etcd);
        assert!(
            !next.locks_out_root() || self.locks_out_root(),
            "no change leaves authentication on without a root who could undo it"
        );

        // The accounts must fit into the one entry that copies them to a data group.
        let size_bytes = to_bytes(&next).len();
        if size_bytes <= bytes_max {
            return Ok(next);
        }
        // Accounts from etcd may exceed the limit. They can still shrink and get new passwords.
        let is_tolerated = size_bytes <= to_bytes(self).len() || matches!(change, Change::SetPassword { .. });
        if is_tolerated { Ok(next) } else { Err(AuthError::TooLarge) }
    }

    /// Whether authentication is on, and the user root is missing or lacks its role.
    fn locks_out_root(&self) -> bool {
        self.summary.is_enabled && !self.users.get(ROOT).is_some_and(|root| root.roles.contains(ROOT))
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, AuthError> {
        self.users.get_mut(name).ok_or(AuthError::UserNotFound)
    }

    fn role_mut(&mut self, name: &str) -> Result<&mut Vec<Permission>, AuthError> {
        self.roles.get_mut(name).ok_or(AuthError::RoleNotFound)
    }

    /// Applies a change to accounts that have their new version already. Returns whether etcd raises its auth revision
    /// for this change.
    fn apply(&mut self, change: &Change) -> Result<bool, AuthError> {
        assert!(self.summary.version > 0, "version 0 means that there has never been an account");
        match change {
            Change::Enable => {
                self.enable()?;
                return Ok(false);
            }
            Change::Disable => return Ok(self.disable()),
            Change::AddUser { name, password } => self.add_user(name, password.as_ref())?,
            Change::DeleteUser(name) => self.delete_user(name)?,
            Change::SetPassword { name, password } => self.set_password(name, password)?,
            Change::GrantRole { user, role } => return self.grant_role(user, role),
            Change::RevokeRole { user, role } => self.revoke_role(user, role)?,
            Change::AddRole(name) => self.add_role(name)?,
            Change::DeleteRole(name) => self.delete_role(name)?,
            Change::GrantPermission { role, permission } => self.grant_permission(role, permission)?,
            Change::RevokePermission { role, key, range_end } => {
                let was_granted = remove(self.role_mut(role)?, key, range_end);
                require(was_granted, AuthError::PermissionNotGranted)?;
            }
        }
        Ok(true)
    }

    /// Turns authentication on. Only root can change the accounts afterwards,
    /// so that user must exist and have its role.
    fn enable(&mut self) -> Result<(), AuthError> {
        let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
        require(root.roles.contains(ROOT), AuthError::NoRootRole)?;
        self.summary.is_enabled = true;
        Ok(())
    }

    /// Turns authentication off. Returns whether it was on.
    fn disable(&mut self) -> bool {
        let was_enabled = self.summary.is_enabled;
        self.summary.is_enabled = false;
        // The tokens so far must not become valid again when it is turned back on.
        self.summary.end_tokens();
        was_enabled
    }

    /// Refuses a change that takes away root's rights while authentication is on. No caller might be left to undo it.
    fn protect_root(&self, affects_root: bool) -> Result<(), AuthError> {
        require(!(self.summary.is_enabled && affects_root), AuthError::InvalidChange)
    }

    fn add_user(&mut self, name: &str, password: Option<&Secret>) -> Result<(), AuthError> {
        check_name(name, AuthError::NoUserName)?;
        require(!self.users.contains_key(name), AuthError::UserExists)?;
        // With the current version, the tokens of a deleted user of the same name stay invalid.
        let user =
            User { password_set: self.summary.version, password: password.cloned(), ..User::default() };
        self.users.insert(name.into(), user);
        Ok(())
    }

    fn delete_user(&mut self, name: &str) -> Result<(), AuthError> {
        self.protect_root(name == ROOT)?;
        self.users.remove(name).ok_or(AuthError::UserNotFound)?;
        Ok(())
    }

    fn set_password(&mut self, name: &str, password: &Secret) -> Result<(), AuthError> {
        let version = self.summary.version;
        let user = self.user_mut(name)?;
        // This invalidates the user's earlier tokens.
        user.password_set = version;
        // A user that was created without a password gets none, so only a certificate can name it.
        if user.password.is_some() {
            user.password = Some(password.clone());
        }
        Ok(())
    }

    /// Gives a user a role. Returns whether the user lacked it.
    fn grant_role(&mut self, user: &str, role: &str) -> Result<bool, AuthError> {
        // The role `root` needs no permissions, and can be granted without being added.
        let role_exists = role == ROOT || self.roles.contains_key(role);
        let user = self.user_mut(user)?;
        require(role_exists, AuthError::RoleNotFound)?;
        Ok(user.roles.insert(role.into()))
    }

    fn revoke_role(&mut self, user: &str, role: &str) -> Result<(), AuthError> {
        self.protect_root(user == ROOT && role == ROOT)?;
        let was_granted = self.user_mut(user)?.roles.remove(role);
        require(was_granted, AuthError::RoleNotGranted)
    }

    fn add_role(&mut self, name: &str) -> Result<(), AuthError> {
        check_name(name, AuthError::NoRoleName)?;
        require(!self.roles.contains_key(name), AuthError::RoleExists)?;
        self.roles.insert(name.into(), Vec::new());
        Ok(())
    }

    fn delete_role(&mut self, name: &str) -> Result<(), AuthError> {
        self.protect_root(name == ROOT)?;
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        // Otherwise these users would get the permissions of a later role with the same name.
        for user in self.users.values_mut() {
            user.roles.remove(name);
        }
        Ok(())
    }

    /// Gives a role a permission, in place of any that it has for the same range. Refuses an invalid range.
    fn grant_permission(&mut self, role: &str, permission: &Permission) -> Result<(), AuthError> {
        let Permission { key, range_end, .. } = permission;
        // An empty end means one key, and a zero byte all keys from it on. Any other end must follow the first key.
        let has_valid_end = matches!(range_end.as_slice(), [] | [0]) || key < range_end;
        require(!key.is_empty() && has_valid_end, AuthError::InvalidChange)?;

        // A role has one permission for each range, so a grant can also lower the access.
        let permissions = self.role_mut(role)?;
        remove(permissions, key, range_end);
        permissions.push(permission.clone());
        permissions.sort();
        Ok(())
    }
}

/// Removes the permissions with this range. Returns whether there was one.
fn remove(permissions: &mut Vec<Permission>, key: &Bytes, range_end: &Bytes) -> bool {
    permissions.extract_if(.., |found| found.key == *key && found.range_end == *range_end).count() > 0
}
