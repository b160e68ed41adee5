//! No answer comes from a state that is behind the permissions. The tests take their methods from `src/server/proto`, so they
//! cover a new method, or fail until they do.

mod behind;
mod under_way;

use crate::kit::Member;
use crate::kit::connection::Connection;
use crate::kit::grpc::{methods, short};

/// A new connection whose calls carry this token. With an empty one they are anonymous.
async fn connect(member: &Member, token: &str) -> Connection {
    Connection::to(member).await.with("token", token.to_owned().leak())
}
