//! The caller's side of `Authenticate`, for the commands and for links to other clusters.

use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::proto::{AuthenticateRequest, AuthenticateResponse};

// etcd gives these errors general codes, so its clients recognise them by their messages.
pub(crate) const ANONYMOUS: &str = "etcdserver: user name is empty";
const OLD_REVISION: &str = "etcdserver: revision of auth store is old";
const NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
const WRONG_PASSWORD: &str = "etcdserver: authentication failed";

/// The result of a login. It is empty if authentication was off.
#[derive(Clone, Default)]
pub(crate) struct Token(Option<AsciiMetadataValue>);

impl Token {
    pub(crate) async fn request(channel: Channel, name: &str, password: &str) -> Result<Token, Status> {
        let mut client = Grpc::new(channel);
        client.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let request =
            Request::new(AuthenticateRequest { name: name.to_owned(), password: password.to_owned() });
        let method = PathAndQuery::from_static("/etcdserverpb.Auth/Authenticate");
        let AuthenticateResponse { token, .. } =
            match client.unary(request, method, ProstCodec::default()).await {
                // Release 0.1.0 lacks the method.
                Err(status) if status.message() == NOT_ENABLED || status.code() == Code::Unimplemented => {
                    return Ok(Token(None));
                }
                answer => answer?.into_inner(),
            };
        let token =
            token.parse().map_err(|_| Status::unauthenticated("the server sent a malformed token"))?;
        Ok(Token(Some(token)))
    }

    pub(crate) fn add_to(&self, metadata: &mut MetadataMap) {
        if let Some(token) = &self.0 {
            metadata.insert("token", token.clone());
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
