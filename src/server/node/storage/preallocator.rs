//! The thread that preallocates the next log segment, so that the log never waits for one.
//!
//! It starts on the next segment when the current one comes into use. A full disk is therefore detected while the writes in
//! flight still fit. From then on, new writes are [refused](crate::core::raft::Refusal::NoRoom) and no client is left waiting.

use std::thread;

use crate::server::handoff::{Publisher, Receiver, block_on};
use crate::server::node::storage::disk::{Disk, FULL_DISK_PAUSE, is_full};
use crate::server::node::storage::wal::prepare_spare;

/// Preallocates a segment for each request, until the queue closes. `space` has version 1 once the disk is full, 2 when
/// it has space again, and so on.
pub(crate) fn run<D: Disk>(
    disk: &D,
    segment_bytes: usize,
    mut requests: Receiver<()>,
    mut space: Publisher<u64, bool>,
) {
    let mut batch = Vec::new();
    let mut changes = 0;
    let mut has_space = true;
    while block_on(requests.take(&mut batch)).is_ok() {
        batch.clear();
        loop {
            // Without a spare the log preallocates the segment itself, and so meets any other error of the disk.
            let made = prepare_spare(disk, segment_bytes);
            let had_space = has_space;
            has_space = !made.is_err_and(|error| is_full(&error));
            if has_space != had_space {
                changes += 1;
                space.publish(changes, has_space);
            }
            if has_space || requests.is_abandoned() {
                break;
            }
            thread::sleep(FULL_DISK_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::handoff::{queue, watch};
    use crate::server::node::storage::disk::simulated::{Fault, SimulatedDisk};

    #[test]
    fn a_full_disk_does_not_outlive_its_log() {
        let disk = SimulatedDisk::new();
        disk.fail_at(1, Fault::Full);
        let (request, requests) = queue(1);
        let (space, has_space) = watch(0, true);
        thread::scope(|scope| {
            scope.spawn(|| run(&disk, 4096, requests, space));
            request.push(()).expect("it is there");
            assert!(!block_on(has_space.reached(1)).expect("it runs").value);
            drop(request);
            assert!(block_on(has_space.reached(2)).is_err(), "it ends, and the disk is as full as before");
        });
    }

    #[test]
    fn a_full_disk_is_noticed_before_its_log_needs_room() {
        let disk = SimulatedDisk::new();
        disk.fail_at(1, Fault::Full);
        let (request, requests) = queue(1);
        let (space, has_space) = watch(0, true);
        thread::scope(|scope| {
            let kept = disk.clone();
            scope.spawn(move || run(&&kept, 4096, requests, space));
            request.push(()).expect("it is there");
            assert!(!block_on(has_space.reached(1)).expect("it runs").value);
            assert!(disk.names().expect("it has names").is_empty(), "what was begun takes no room");
            disk.free();
            assert!(block_on(has_space.reached(2)).expect("it runs").value);
            assert_eq!(disk.names().expect("it has names"), ["spare"]);
            drop(request);
        });
    }
}
