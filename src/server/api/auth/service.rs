//! etcd's `Auth` service. Changes are log entries, and the other calls are linearizable reads.

use std::sync::Arc;

use tokio::task::spawn_blocking;
use tonic::{Code, Status};

use super::passwords::{Account, Asker, random_bytes};
use super::{AuthService, now};
use crate::core::auth::{
    Access, Accounts, AuthError, Caller, Change, Command, Need, Permission, ROOT, Secret, Summary, User,
};
use crate::core::kv::{Revision, View};
use crate::core::machine::Outcome;
use crate::server::api::errors;
use crate::server::api::errors::auth::{
    hashed_password, no_permission_given, not_copied, unconfirmed_password, verify_only,
};
use crate::server::api::grpc::Remote;
use crate::server::api::grpc::repeated::Bounded;
use crate::server::api::member::caller;
use crate::server::api::observe::{Described, Subject};
use crate::server::proto::{self, ResponseHeader, method};

/// What a login depends on, from one view.
struct LoginState {
    summary: Summary,
    account: Account,
    revision: Revision,
}

/// A request that is decoded later. One type for all methods keeps the generic code of a call from being repeated.
#[derive(Default)]
pub(crate) struct Encoded(Vec<u8>);

impl prost::Message for Encoded {
    fn encode_raw(&self, out: &mut impl prost::bytes::BufMut) {
        out.put_slice(&self.0);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: prost::encoding::WireType,
        bytes: &mut impl prost::bytes::Buf,
        context: prost::encoding::DecodeContext,
    ) -> Result<(), prost::DecodeError> {
        prost::encoding::skip_field(wire_type, tag, bytes, context)
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

// No request of this service has a repeated field.
impl Bounded for Encoded {
    fn decode_bounded(encoded: prost::bytes::Bytes) -> Result<Encoded, Status> {
        Ok(Encoded(encoded.to_vec()))
    }
}

impl Described for Encoded {
    fn subject(&self, path: &str, _: bool) -> Subject {
        self.parse_subject(path).unwrap_or_default()
    }
}

impl Encoded {
    fn parse_subject(&self, path: &str) -> Result<Subject, Status> {
        let none = Subject::NONE;
        let is_of_role = path.strip_prefix(method::auth::PREFIX).is_some_and(|name| name.starts_with("Role"));
        Ok(match path {
            method::auth::USER_GRANT_ROLE | method::auth::USER_REVOKE_ROLE => {
                let proto::AuthUserGrantRoleRequest { user, role } = self.parse()?;
                none.with(&format!("user {user}, role {role}"))
            }
            method::auth::ROLE_GRANT_PERMISSION => {
                let proto::AuthRoleGrantPermissionRequest { name, perm } = self.parse()?;
                let Permission { key, range_end, access } =
                    perm.and_then(of_proto).ok_or_else(no_permission_given)?;
                Subject::keys(&key, &range_end).with(&format!("role {name}, {access:?}"))
            }
            method::auth::ROLE_REVOKE_PERMISSION => {
                let proto::AuthRoleRevokePermissionRequest { role, key, range_end } = self.parse()?;
                Subject::keys(&key, &range_end).with(&format!("role {role}"))
            }
            // The first field of every other request is a name. This message has no other field, such as a password.
            _ => match self.parse::<proto::AuthUserGetRequest>()?.name {
                name if name.is_empty() => none,
                name => none.with(&format!("{} {name}", if is_of_role { "role" } else { "user" })),
            },
        })
    }

    fn of(message: &impl prost::Message) -> Encoded {
        Encoded(message.encode_to_vec())
    }

    fn parse<M: prost::Message + Default>(&self) -> Result<M, Status> {
        M::decode(&self.0[..]).map_err(|error| errors::malformed(&error.to_string()))
    }
}

const READS: [&str; 5] = [
    method::auth::AUTH_STATUS,
    method::auth::USER_GET,
    method::auth::USER_LIST,
    method::auth::ROLE_GET,
    method::auth::ROLE_LIST,
];
const CHANGES: [&str; 11] = [
    method::auth::AUTH_ENABLE,
    method::auth::AUTH_DISABLE,
    method::auth::USER_ADD,
    method::auth::USER_DELETE,
    method::auth::USER_CHANGE_PASSWORD,
    method::auth::USER_GRANT_ROLE,
    method::auth::USER_REVOKE_ROLE,
    method::auth::ROLE_ADD,
    method::auth::ROLE_DELETE,
    method::auth::ROLE_GRANT_PERMISSION,
    method::auth::ROLE_REVOKE_PERMISSION,
];

impl AuthService {
    /// Whether this service has the method at `path`.
    pub(crate) fn serves(path: &str) -> bool {
        path == method::auth::AUTHENTICATE || READS.contains(&path) || CHANGES.contains(&path)
    }

    pub(crate) async fn call(
        &self,
        method: &str,
        request: Encoded,
        remote: &Remote,
    ) -> Result<Encoded, Status> {
        let asker = Asker { remote, request_bytes: request.0.len() as u64 };
        match method {
            method::auth::AUTHENTICATE => Ok(Encoded::of(&self.authenticate(request.parse()?, asker).await?)),
            _ if READS.contains(&method) => self.read_accounts(method, &request).await,
            _ => {
                self.member.require_history("authentication").await?;
                let change = self.change_of(method, &request, asker).await?;
                let header = self.change_accounts(change).await?;
                // The responses to all changes have only a header.
                Ok(Encoded::of(&proto::AuthEnableResponse { header: Some(header) }))
            }
        }
    }

    /// Without a quorum, this member's own state decides, so that an operator can still log in and save a backup. The
    /// token names that state, so it is worthless if the password has changed since.
    async fn authenticate(
        &self,
        request: proto::AuthenticateRequest,
        asker: Asker<'_>,
    ) -> Result<proto::AuthenticateResponse, Status> {
        let mut is_current = self.member.catch_up().await;
        let LoginState { summary, revision, .. } = loop {
            self.create_token_key().await?;
            let before = self.login_state(&request.name).await?;
            let checked = self
                .passwords
                .check(asker, &request.name, request.password.clone(), before.account.clone())
                .await;
            // A member that lags may lack the latest password, so it refuses one only after it has caught up.
            let is_refused = checked.as_ref().is_err_and(|error| error.code() == Code::InvalidArgument);
            if is_refused && !is_current {
                self.member.client.catch_up().await.map_err(|_| unconfirmed_password())?;
                is_current = true;
            }
            // The check takes long, and the password may change meanwhile. The token would then be revoked on arrival,
            // which ends its client's watches. So a check counts only if the password is still the same.
            let after = self.login_state(&request.name).await?;
            let has_token_key = !after.summary.token_key.bytes.is_empty();
            if after.account.password == before.account.password && has_token_key {
                checked?;
                break after;
            }
        };
        let tokens = Arc::clone(&self.tokens);
        // An RSA signature takes milliseconds, which would delay the other calls of this thread.
        let token = spawn_blocking(move || tokens.sign(&request.name, &summary, now()));
        let token = token.await.map_err(|_| errors::stopped())?.ok_or_else(verify_only)?;
        Ok(proto::AuthenticateResponse { header: Some(self.member.header(revision)), token })
    }

    async fn login_state(&self, user: &str) -> Result<LoginState, Status> {
        let view = Arc::unwrap_or_clone(self.member.local_view().await?);
        let summary = Summary::of(&view)?;
        if !summary.is_enabled {
            return Err(errors::auth_not_enabled());
        }
        let account = User::get(&view, user)?.map_or_else(Account::default, |user| Account {
            is_root: user.roles.contains(ROOT),
            password: user.password,
        });
        Ok(LoginState { summary, account, revision: view.position().revision })
    }

    /// Creates the key that signs tokens, if it is needed and missing.
    async fn create_token_key(&self) -> Result<(), Status> {
        let summary = self.member.client.accounts();
        if summary.is_enabled && summary.token_key.bytes.is_empty() {
            self.submit_auth(&Command::TokenKey(random_bytes::<32>()?[..].into())).await?;
        }
        Ok(())
    }

    async fn read_accounts(&self, method: &str, request: &Encoded) -> Result<Encoded, Status> {
        let view = self.member.read().await?;
        let header = Some(self.member.header(view.position().revision));
        Ok(match method {
            method::auth::USER_GET => {
                let proto::AuthUserGetRequest { name } = request.parse()?;
                caller::require(&view, Need::ToBe(&name))?;
                let user = Accounts::of(&view)?.users.remove(&name).ok_or(AuthError::UserNotFound)?;
                Encoded::of(&proto::AuthUserGetResponse { header, roles: Vec::from_iter(user.roles) })
            }
            method::auth::ROLE_GET => {
                let proto::AuthRoleGetRequest { role } = request.parse()?;
                caller::require(&view, Need::ToHave(&role))?;
                let stored = Accounts::of(&view)?.roles.remove(&role).ok_or(AuthError::RoleNotFound)?;
                Encoded::of(&proto::AuthRoleGetResponse {
                    header,
                    perm: stored.iter().map(to_proto).collect(),
                })
            }
            method::auth::USER_LIST => {
                caller::require(&view, Need::Root)?;
                let users = Accounts::of(&view)?.users.into_keys().collect();
                Encoded::of(&proto::AuthUserListResponse { header, users })
            }
            method::auth::ROLE_LIST => {
                caller::require(&view, Need::Root)?;
                let roles = Accounts::of(&view)?.roles.into_keys().collect();
                Encoded::of(&proto::AuthRoleListResponse { header, roles })
            }
            method::auth::AUTH_STATUS => {
                // As in etcd, the call needs no login, but a client with a stale token learns that it must log in again.
                if matches!(*caller::current(), Caller::Token { .. } | Caller::InvalidToken) {
                    caller::require(&view, Need::User)?;
                }
                let Summary { is_enabled: enabled, revision, .. } = Summary::of(&view)?;
                Encoded::of(&proto::AuthStatusResponse { header, enabled, auth_revision: revision + 1 })
            }
            _ => unreachable!("`call` passes only the methods in `READS`"),
        })
    }

    async fn change_of(&self, method: &str, request: &Encoded, asker: Asker<'_>) -> Result<Change, Status> {
        Ok(match method {
            method::auth::AUTH_ENABLE => Change::Enable,
            method::auth::AUTH_DISABLE => Change::Disable,
            method::auth::USER_ADD => {
                let proto::AuthUserAddRequest { name, password, options, hashed_password } =
                    request.parse()?;
                let password = match options {
                    Some(options) if options.no_password => None,
                    _ => Some(self.new_password(password, &hashed_password, asker).await?),
                };
                Change::AddUser { name, password }
            }
            method::auth::USER_DELETE => {
                Change::DeleteUser(request.parse::<proto::AuthUserDeleteRequest>()?.name)
            }
            method::auth::USER_CHANGE_PASSWORD => {
                let proto::AuthUserChangePasswordRequest { name, password, hashed_password } =
                    request.parse()?;
                // As in etcd, an empty password locks the user out: no password matches an empty hash.
                let password = if password.is_empty() && hashed_password.is_empty() {
                    Secret::default()
                } else {
                    self.new_password(password, &hashed_password, asker).await?
                };
                Change::SetPassword { name, password }
            }
            method::auth::USER_GRANT_ROLE => {
                let proto::AuthUserGrantRoleRequest { user, role } = request.parse()?;
                Change::GrantRole { user, role }
            }
            method::auth::USER_REVOKE_ROLE => {
                let proto::AuthUserRevokeRoleRequest { name: user, role } = request.parse()?;
                Change::RevokeRole { user, role }
            }
            method::auth::ROLE_ADD => Change::AddRole(request.parse::<proto::AuthRoleAddRequest>()?.name),
            method::auth::ROLE_DELETE => {
                Change::DeleteRole(request.parse::<proto::AuthRoleDeleteRequest>()?.role)
            }
            method::auth::ROLE_GRANT_PERMISSION => {
                let proto::AuthRoleGrantPermissionRequest { name: role, perm } = request.parse()?;
                Change::GrantPermission {
                    role,
                    permission: perm.and_then(of_proto).ok_or_else(no_permission_given)?,
                }
            }
            method::auth::ROLE_REVOKE_PERMISSION => {
                let proto::AuthRoleRevokePermissionRequest { role, key, range_end } = request.parse()?;
                Change::RevokePermission { role, key: key.into(), range_end: range_end.into() }
            }
            _ => unreachable!("the router passes only the methods that `serves` accepts"),
        })
    }

    async fn new_password(&self, password: String, hashed: &str, asker: Asker<'_>) -> Result<Secret, Status> {
        if password.is_empty() && !hashed.is_empty() {
            return Err(hashed_password());
        }
        self.passwords.hash(asker, password).await
    }

    async fn change_accounts(&self, change: Change) -> Result<ResponseHeader, Status> {
        let header = self.submit_auth(&Command::Change((*caller::current()).clone(), change)).await?;
        // The first login may come when the quorum is lost. If this fails, that login tries again.
        self.member.catch_up().await;
        drop(self.create_token_key().await);
        match self.backend.shards() {
            Some(shards) if !shards.copy_accounts_to_all().await => Err(not_copied()),
            _ => Ok(header),
        }
    }

    async fn submit_auth(&self, command: &Command) -> Result<ResponseHeader, Status> {
        let response =
            self.member.client.submit(command, &caller::current()).await.map_err(errors::failed)?;
        match response.outcome {
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(self.member.header(response.revision)),
        }
    }
}

fn to_proto(Permission { key, range_end, access }: &Permission) -> proto::Permission {
    proto::Permission { perm_type: *access as i32, key: key.to_vec(), range_end: range_end.to_vec() }
}

fn of_proto(proto::Permission { perm_type, key, range_end }: proto::Permission) -> Option<Permission> {
    let access =
        [Access::Read, Access::Write, Access::ReadWrite].into_iter().find(|it| *it as i32 == perm_type)?;
    Some(Permission::new(access, key, range_end))
}
