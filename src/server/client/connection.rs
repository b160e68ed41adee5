//! A channel to one member. It logs in before the first call, and again when the member refuses its token.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::encoded::{Encoded, decode, encode};
use super::saved::Readings;
use super::token::{Token, WRONG_PASSWORD, needs_login};
use crate::server::proto::{AuthenticateRequest, method};

/// A stream starts with a token that is at most this old. etcd accepts a stream with an expired token, and fails later.
const STREAM_TOKEN_AGE: Duration = Duration::from_millis(500);

/// One user's login at one member.
pub(super) struct Session {
    user: Readings,
    /// The latest token, and when it arrived.
    latest: Mutex<Option<(Token, Instant)>>,
    /// Held during a login, so that concurrent calls make the member hash the password once.
    turn: tokio::sync::Mutex<()>,
}

impl Session {
    pub(super) fn new(user: Readings) -> Session {
        Session { user, latest: Mutex::default(), turn: ().into() }
    }

    fn latest(&self) -> MutexGuard<'_, Option<(Token, Instant)>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Any token, or one that arrived `after` a time.
    async fn token(
        &self,
        connection: &Connection,
        after: Option<Instant>,
    ) -> Result<(Token, Instant), Status> {
        let usable = || self.latest().clone().filter(|(_, arrived)| Some(*arrived) > after);
        if let Some(latest) = usable() {
            return Ok(latest);
        }
        let _turn = self.turn.lock().await;
        if let Some(latest) = usable() {
            return Ok(latest);
        }
        let token = Box::pin(connection.authenticate(&self.user)).await?;
        Ok(self.latest().insert((token, Instant::now())).clone())
    }
}

/// A channel, and the login of its calls if they have one.
#[derive(Clone)]
pub(crate) struct Connection {
    channel: Channel,
    session: Option<Arc<Session>>,
    response_bytes_max: usize,
}

impl From<Channel> for Connection {
    fn from(channel: Channel) -> Connection {
        Connection::new(channel, None)
    }
}

impl Connection {
    pub(super) fn new(channel: Channel, session: Option<Arc<Session>>) -> Connection {
        Connection { channel, session, response_bytes_max: usize::MAX }
    }

    /// Fails a call if a message of the member is longer than this.
    pub(crate) fn with_response_limit(self, response_bytes_max: usize) -> Connection {
        Connection { response_bytes_max, ..self }
    }

    /// Exchanges a password for a token. The call itself carries no token.
    pub(crate) async fn authenticate(&self, user: &Readings) -> Result<Token, Status> {
        let mut answer = self.authenticate_as(&user.exact).await;
        for other in &user.others {
            if answer.as_ref().is_err_and(|status| status.message().starts_with(WRONG_PASSWORD)) {
                answer = self.authenticate_as(other).await;
            }
        }
        answer
    }

    async fn authenticate_as(&self, reading: &[String; 2]) -> Result<Token, Status> {
        let [name, password] = reading.clone();
        let request = encode(AuthenticateRequest { name, password });
        let path = PathAndQuery::from_static(method::auth::AUTHENTICATE);
        let answer = self.ready().await?.unary(request, path, Encoded).await;
        Token::from_answer(answer.and_then(|response| decode(response.into_inner())))
    }

    /// Logs in, unless there is a token already.
    pub(crate) async fn log_in(&self) -> Result<(), Status> {
        let Some(session) = &self.session else { return Ok(()) };
        session.token(self, None).await.map(drop)
    }

    /// Logs in, unless the token is recent enough to open a stream.
    pub(super) async fn refresh(&self) -> Result<(), Status> {
        let Some(session) = &self.session else { return Ok(()) };
        session.token(self, Instant::now().checked_sub(STREAM_TOKEN_AGE)).await.map(drop)
    }

    /// Makes the next call log in again.
    pub(super) fn forget_token(&self) {
        self.session.iter().for_each(|session| *session.latest() = None);
    }

    pub(super) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub(super) async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        let mut client = Grpc::new(self.channel.clone()).max_decoding_message_size(self.response_bytes_max);
        client.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(client)
    }

    /// Makes a call. If the member refuses the token, repeats the call once with a new one.
    pub(super) async fn send<I: Clone, O, F: Future<Output = Result<O, Status>>>(
        &self,
        mut request: Request<I>,
        call: impl Fn(Grpc<Channel>, Request<I>) -> F,
    ) -> Result<O, Status> {
        if let Some(session) = &self.session {
            let (token, arrived) = session.token(self, None).await?;
            let mut first = Request::from_parts(
                request.metadata().clone(),
                request.extensions().clone(),
                request.get_ref().clone(),
            );
            token.add_to(first.metadata_mut());
            match call(self.ready().await?, first).await {
                Err(status) if needs_login(&status) => {}
                answer => return answer,
            }
            session.token(self, Some(arrived)).await?.0.add_to(request.metadata_mut());
        }
        call(self.ready().await?, request).await
    }
}
