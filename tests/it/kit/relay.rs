//! A TCP proxy in front of a peer port, as a service mesh has one.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;

/// The most that one read may return on a narrow path.
const NARROW_BYTES: usize = 1400;

/// Passes connections on to a port of loopback. Dropping it ends them.
pub(crate) struct Relay {
    pub(crate) port: u16,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    refuses: AtomicBool,
    is_narrow: AtomicBool,
    is_dropped: AtomicBool,
    connections: Mutex<Vec<Arc<Connection>>>,
}

struct Connection {
    ends: [TcpStream; 2],
    /// It takes bytes, passes none on, and tells neither end when the other closes.
    swallows: AtomicBool,
}

impl Connection {
    fn close(&self) {
        self.ends.iter().for_each(|end| drop(end.shutdown(Shutdown::Both)));
    }

    fn pump(&self, from: usize, shared: &Shared) {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = (&self.ends[from]).read(&mut buffer) {
            self.swallows.fetch_or(count > NARROW_BYTES && shared.is_narrow.load(SeqCst), SeqCst);
            if !self.swallows.load(SeqCst) && (&self.ends[1 - from]).write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        if !self.swallows.load(SeqCst) {
            self.close();
        }
    }
}

impl Relay {
    pub(crate) fn to(target: u16) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let port = listener.local_addr().expect("it is bound").port();
        let relay = Relay { port, shared: Arc::default() };
        let shared = Arc::clone(&relay.shared);
        thread::spawn(move || {
            for near in listener.incoming().flatten().take_while(|_| !shared.is_dropped.load(SeqCst)) {
                // As any proxy does, it has accepted before it finds that it cannot pass the connection on.
                let far = (!shared.refuses.load(SeqCst)).then(|| TcpStream::connect(("127.0.0.1", target)));
                if let Some(Ok(far)) = far {
                    Shared::carry(&shared, [near, far]);
                }
            }
        });
        relay
    }

    /// Closes every new connection at once, or passes them on again.
    pub(crate) fn refuse(&self, refuses: bool) {
        self.shared.refuses.store(refuses, SeqCst);
    }

    /// Makes a connection swallow everything from its first large packet on.
    pub(crate) fn narrow(&self, is_narrow: bool) {
        self.shared.is_narrow.store(is_narrow, SeqCst);
    }

    /// Makes the open connections swallow everything. New ones work.
    pub(crate) fn swallow(&self) {
        let connections = self.shared.connections.lock().expect("no holder panics");
        connections.iter().for_each(|connection| connection.swallows.store(true, SeqCst));
    }

    /// Closes the open connections.
    pub(crate) fn reset(&self) {
        let mut connections = self.shared.connections.lock().expect("no holder panics");
        connections.drain(..).for_each(|connection| connection.close());
    }
}

impl Shared {
    fn carry(shared: &Arc<Shared>, ends: [TcpStream; 2]) {
        ends.iter().for_each(|end| drop(end.set_nodelay(true)));
        let connection = Arc::new(Connection { ends, swallows: false.into() });
        shared.connections.lock().expect("no holder panics").push(Arc::clone(&connection));
        for from in [0, 1] {
            let connection = Arc::clone(&connection);
            let shared = Arc::clone(shared);
            thread::spawn(move || connection.pump(from, &shared));
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.is_dropped.store(true, SeqCst);
        // This wakes the thread that accepts.
        drop(TcpStream::connect(("127.0.0.1", self.port)));
        self.reset();
    }
}
