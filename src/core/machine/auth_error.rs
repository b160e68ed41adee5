//! Why [authentication](crate::core::auth) refuses a command. It is here because responses carry it.

use alloc::vec::Vec;

use crate::core::codec::kv::wire_variants;
use crate::core::codec::{DecodeError, Reader, Wire, Writer};

/// Why a caller is denied, or why users and roles cannot change as asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum AuthError {
    /// The caller is anonymous, or a new user has no name.
    NoUserName,
    /// The token is forged, has expired, or predates its user's password.
    InvalidToken,
    /// The caller's roles do not allow it.
    PermissionDenied,
    /// A user with this name exists.
    UserExists,
    /// There is no such user.
    UserNotFound,
    /// A new role has no name.
    NoRoleName,
    /// A role with this name exists.
    RoleExists,
    /// There is no such role.
    RoleNotFound,
    /// The user does not have the role.
    RoleNotGranted,
    /// The role does not have the permission.
    PermissionNotGranted,
    /// Authentication cannot be enabled without the user `root`.
    NoRootUser,
    /// The user `root` lacks the role `root`.
    NoRootRole,
    /// The change would lock `root` out, or grants an empty range.
    InvalidChange,
    /// A name is too long, or all users and roles together are too large.
    TooLarge,
}

wire_variants! {
    AuthError, 1, {
        0 => NoUserName {};
        1 => InvalidToken {};
        2 => PermissionDenied {};
        3 => UserExists {};
        4 => UserNotFound {};
        5 => NoRoleName {};
        6 => RoleExists {};
        7 => RoleNotFound {};
        8 => RoleNotGranted {};
        9 => PermissionNotGranted {};
        10 => NoRootUser {};
        11 => NoRootRole {};
        12 => InvalidChange {};
        13 => TooLarge {};
    }
}
