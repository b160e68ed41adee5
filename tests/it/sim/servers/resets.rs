//! Connections between a follower and its leader that break while forwarded writes are under way.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dkv::raft::NodeId;
use dkv::replica::Failure;
use dkv::sim::servers::{Action, Call, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};

use super::Servers;
use crate::kit::{Dkv, await_cluster, free_port, initial_cluster, move_leader};

const LEADER: NodeId = NodeId(1);
const FOLLOWER: NodeId = NodeId(2);
const MARKER: &str = "lost-in-transit";

#[test]
fn a_lost_window_does_not_hold_up_later_writes() {
    for (link, steps, failure) in
        [((FOLLOWER, LEADER), 0, None), ((LEADER, FOLLOWER), 10, Some(Failure::Unknown))]
    {
        let mut settings = Settings::new(3);
        settings.forwards_max = 2;
        let mut servers = Servers::start(settings);
        servers.perform(Action::Cut(link, true));
        (1..=3).for_each(|ticket| servers.perform(Action::Call(FOLLOWER, ticket, Call::Write)));
        servers.perform(Action::Cut(link, false));
        servers.perform(Action::Reconnect(FOLLOWER, NodeId(3)));
        servers.pass(20);
        assert_eq!(servers.0.take_replies(), [], "the window is lost");
        servers.perform(Action::Reconnect(FOLLOWER, LEADER));
        servers.pass(steps);
        let failures = servers.0.take_replies().into_iter().map(|(ticket, outcome)| (ticket, outcome.err()));
        assert_eq!(Vec::from_iter(failures), [(1, failure), (2, failure), (3, None)]);
    }
}

/// Relays a connection. If armed, it closes the connection instead of passing the marker on.
async fn relay(mut from: TcpStream, port: u16, is_armed: Arc<AtomicBool>) -> std::io::Result<()> {
    let mut to = TcpStream::connect(("127.0.0.1", port)).await?;
    let (mut requests, mut back) = from.split();
    let (mut replies, mut forth) = to.split();
    let screen = async {
        let mut bytes = vec![0; 1 << 16];
        loop {
            let length = requests.read(&mut bytes).await?;
            let has_marker = String::from_utf8_lossy(&bytes[..length]).contains(MARKER);
            if length == 0 || (has_marker && is_armed.swap(false, Ordering::SeqCst)) {
                return Ok(());
            }
            forth.write_all(&bytes[..length]).await?;
        }
    };
    tokio::select! {
        ended = screen => ended,
        ended = copy(&mut replies, &mut back) => ended.map(drop),
    }
}

#[tokio::test]
async fn a_write_whose_forward_is_lost_with_its_connection_succeeds() {
    let [proxy, a, b] = [(); 3].map(|()| free_port());
    let is_armed = Arc::new(AtomicBool::new(false));
    let listener = TcpListener::bind(("127.0.0.1", proxy)).await.expect("the port is free");
    let trigger = Arc::clone(&is_armed);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(relay(stream, a, Arc::clone(&trigger)));
        }
    });
    let test = tokio::task::spawn_blocking(move || {
        let dkv = Dkv::new("lost-forward");
        let flags = initial_cluster(&[("a", proxy), ("b", b)]);
        let leader = dkv.serve("a", &format!("{flags} --listen-peer-urls 127.0.0.1:{a}"), &[]);
        let follower = dkv.serve("b", &flags, &[]);
        await_cluster([&leader, &follower]);
        move_leader("a", &[leader.port(), follower.port()]);
        is_armed.store(true, Ordering::SeqCst);
        dkv.request(&follower, &format!("put key {MARKER}"));
        assert!(!is_armed.load(Ordering::SeqCst), "the connection was not broken");
    });
    test.await.expect("the write succeeds");
}
