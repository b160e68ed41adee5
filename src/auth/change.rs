//! The changes of users and roles, with etcd's conditions.

use alloc::string::String;
use alloc::vec::Vec;

use super::AuthError;
use super::accounts::{Accounts, NAME_BYTES_MAX, Permission, ROOT, Secret, User};
use crate::codec::to_bytes;
use crate::raft::Bytes;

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

fn require(holds: bool, error: AuthError) -> Result<(), AuthError> {
    if holds { Ok(()) } else { Err(error) }
}

fn check_name(name: &str, if_empty: AuthError) -> Result<(), AuthError> {
    require(!name.is_empty(), if_empty).and(require(name.len() <= NAME_BYTES_MAX, AuthError::TooLarge))
}

impl Accounts {
    /// The accounts after a change.
    pub(super) fn changed(&self, change: &Change, bytes_max: usize) -> Result<Accounts, AuthError> {
        let mut next = self.clone();
        next.summary.version += 1;
        let counts_in_etcd = next.apply(change)?;
        next.summary.revision += u64::from(counts_in_etcd);
        // Accounts from etcd may exceed the limit. They can still shrink and get new passwords.
        let size_bytes = to_bytes(&next).len();
        let fits = size_bytes <= bytes_max
            || size_bytes <= to_bytes(self).len()
            || matches!(change, Change::SetPassword { .. });
        require(fits, AuthError::TooLarge).map(|()| next)
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, AuthError> {
        self.users.get_mut(name).ok_or(AuthError::UserNotFound)
    }

    fn role_mut(&mut self, name: &str) -> Result<&mut Vec<Permission>, AuthError> {
        self.roles.get_mut(name).ok_or(AuthError::RoleNotFound)
    }

    /// Returns whether etcd raises its auth revision for this change.
    fn apply(&mut self, change: &Change) -> Result<bool, AuthError> {
        let version = self.summary.version;
        let is_enabled = self.summary.is_enabled;
        let spares_root = |hits_root: bool| require(!(is_enabled && hits_root), AuthError::InvalidChange);
        match change {
            Change::Enable => {
                let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
                require(root.roles.contains(ROOT), AuthError::NoRootRole)?;
                self.summary.is_enabled = true;
                return Ok(false);
            }
            Change::Disable => {
                self.summary.is_enabled = false;
                self.summary.end_tokens();
                return Ok(is_enabled);
            }
            Change::AddUser { name, password } => {
                check_name(name, AuthError::NoUserName)?;
                let user = User { password_set: version, password: password.clone(), ..User::default() };
                require(self.users.insert(name.clone(), user).is_none(), AuthError::UserExists)?;
            }
            Change::DeleteUser(name) => {
                spares_root(name == ROOT)?;
                self.users.remove(name).ok_or(AuthError::UserNotFound)?;
            }
            Change::SetPassword { name, password } => {
                let user = self.user_mut(name)?;
                (user.password_set, user.password) =
                    (version, user.password.as_ref().map(|_| password.clone()));
            }
            Change::GrantRole { user, role } => {
                let exists = role == ROOT || self.roles.contains_key(role);
                let is_new = self.user_mut(user)?.roles.insert(role.clone());
                return require(exists, AuthError::RoleNotFound).map(|()| is_new);
            }
            Change::RevokeRole { user, role } => {
                spares_root(user == ROOT && role == ROOT)?;
                require(self.user_mut(user)?.roles.remove(role), AuthError::RoleNotGranted)?;
            }
            Change::AddRole(name) => {
                check_name(name, AuthError::NoRoleName)?;
                require(self.roles.insert(name.clone(), Vec::new()).is_none(), AuthError::RoleExists)?;
            }
            Change::DeleteRole(name) => {
                spares_root(name == ROOT)?;
                self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
                self.users.values_mut().for_each(|user| _ = user.roles.remove(name));
            }
            Change::GrantPermission { role, permission } => {
                let Permission { key, range_end, .. } = permission;
                let has_keys =
                    !key.is_empty() && (matches!(range_end.as_slice(), [] | [0]) || key < range_end);
                require(has_keys, AuthError::InvalidChange)?;
                let permissions = self.role_mut(role)?;
                remove(permissions, key, range_end);
                permissions.push(permission.clone());
                permissions.sort();
            }
            Change::RevokePermission { role, key, range_end } => {
                require(remove(self.role_mut(role)?, key, range_end), AuthError::PermissionNotGranted)?;
            }
        }
        Ok(true)
    }
}

/// Removes the permissions with this range. Returns whether there was one.
fn remove(permissions: &mut Vec<Permission>, key: &Bytes, range_end: &Bytes) -> bool {
    permissions.extract_if(.., |found| found.key == *key && found.range_end == *range_end).count() > 0
}
