//! No answer comes from a state that is behind the permissions. The tests take their methods from `src/server/proto`, so they
//! cover a new method, or fail until they do.

mod behind;
mod under_way;

use crate::kit::Member;
use crate::kit::connection::Connection;

/// The paths of all gRPC methods.
fn methods() -> Vec<&'static str> {
    let strings =
        include_str!("../../../../../../src/server/proto/generated/method.rs").split('"').skip(1).step_by(2);
    strings.filter(|path| !path.ends_with('/')).collect()
}

/// The end of a method's path, such as `KV/Put`.
fn short(path: &str) -> &str {
    path.rsplit('.').next().expect("a split has a part")
}

/// A new connection whose calls carry this token. With an empty one they are anonymous.
async fn connect(member: &Member, token: &str) -> Connection {
    Connection::to(member).await.with("token", token.to_owned().leak())
}
