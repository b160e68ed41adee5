//! The errors of authentication, in etcd's exact words where etcd has them.

use tonic::{Code, Status};

use crate::core::auth::{ACCOUNTS_BYTES_MAX, AuthError, NAME_BYTES_MAX};

impl From<AuthError> for Status {
    fn from(error: AuthError) -> Status {
        let (code, text) = match error {
            AuthError::NoUserName => (Code::InvalidArgument, "user name is empty"),
            AuthError::InvalidToken => (Code::Unauthenticated, "invalid auth token"),
            AuthError::PermissionDenied => (Code::PermissionDenied, "permission denied"),
            AuthError::UserExists => (Code::FailedPrecondition, "user name already exists"),
            AuthError::UserNotFound => (Code::FailedPrecondition, "user name not found"),
            AuthError::NoRoleName => (Code::InvalidArgument, "role name is empty"),
            AuthError::RoleExists => (Code::FailedPrecondition, "role name already exists"),
            AuthError::RoleNotFound => (Code::FailedPrecondition, "role name not found"),
            AuthError::RoleNotGranted => (Code::FailedPrecondition, "role is not granted to the user"),
            AuthError::PermissionNotGranted => {
                (Code::FailedPrecondition, "permission is not granted to the role")
            }
            AuthError::NoRootUser => (Code::FailedPrecondition, "root user does not exist"),
            AuthError::NoRootRole => (Code::FailedPrecondition, "root user does not have root role"),
            AuthError::InvalidChange => (Code::InvalidArgument, "invalid auth management"),
            AuthError::TooLarge => {
                return Status::resource_exhausted(format!(
                    "a name can have at most {NAME_BYTES_MAX} bytes, and all users and roles together at most {} MiB",
                    ACCOUNTS_BYTES_MAX >> 20
                ));
            }
        };
        Status::new(code, format!("etcdserver: {text}"))
    }
}

pub(crate) fn wrong_password() -> Status {
    Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password")
}

pub(crate) fn no_permission_given() -> Status {
    Status::invalid_argument("etcdserver: permission not given")
}

pub(crate) fn too_many_attempts() -> Status {
    Status::unavailable("too many failed logins for this user: try again in a second")
}

pub(crate) fn unconfirmed_password() -> Status {
    Status::unavailable(
        "the user ID or password is invalid, or newer than the state of this member, which has no leader",
    )
}

pub(crate) fn verify_only() -> Status {
    Status::unknown("auth: token signing attempted with verify-only key")
}

pub(crate) fn hashed_password() -> Status {
    Status::invalid_argument("dkv hashes passwords itself: set `password`, not `hashedPassword`")
}

pub(crate) fn not_copied() -> Status {
    Status::unavailable(
        "the change is stored, but a data group has not confirmed it and may still apply the old permissions: it \
         gets the change when it has a leader again",
    )
}
