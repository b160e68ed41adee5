//! The token that a login returns, and the errors that call for another login.

use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Code, Status};

use crate::server::proto::{AuthenticateResponse, metadata};

// etcd gives these errors general codes, so its clients recognise them by their messages.
pub(super) const ANONYMOUS: &str = "etcdserver: user name is empty";
const OLD_REVISION: &str = "etcdserver: revision of auth store is old";
const NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
pub(super) const WRONG_PASSWORD: &str = "etcdserver: authentication failed";

/// The result of a login. It is empty if authentication was off.
#[derive(Clone, Default)]
pub(crate) struct Token(Option<AsciiMetadataValue>);

impl Token {
    /// Reads the answer to `Authenticate`.
    pub(super) fn from_answer(answer: Result<AuthenticateResponse, Status>) -> Result<Token, Status> {
        let token = match answer {
            // Release 0.1.0 lacks the method.
            Err(status) if status.message() == NOT_ENABLED || status.code() == Code::Unimplemented => {
                return Ok(Token(None));
            }
            answer => answer?.token,
        };
        let token =
            token.parse().map_err(|_| Status::unauthenticated("the server sent a malformed token"))?;
        Ok(Token(Some(token)))
    }

    pub(crate) fn add_to(&self, metadata: &mut MetadataMap) {
        if let Some(token) = &self.0 {
            metadata.insert(metadata::TOKEN, token.clone());
        }
    }
}

/// Whether a new token may help. Such a request had no effect, so even a write can be repeated.
pub(crate) fn needs_login(status: &Status) -> bool {
    status.code() == Code::Unauthenticated || [ANONYMOUS, OLD_REVISION].contains(&status.message())
}

/// Whether a request failed because of who made it.
pub(crate) fn is_denied(status: &Status) -> bool {
    needs_login(status)
        || status.code() == Code::PermissionDenied
        || status.message().starts_with(WRONG_PASSWORD)
}
