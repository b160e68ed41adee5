//! The requests of one client, or to one prefix.

use super::tally::Figures;
use crate::server::proto::dkv::LoadRow;

#[derive(Clone, Default)]
pub(crate) struct Load {
    pub(crate) row: LoadRow,
    /// The lead of the row's example in a majority vote (Boyer and Moore).
    votes: u64,
}

impl From<LoadRow> for Load {
    fn from(row: LoadRow) -> Load {
        Load { votes: row.requests, row }
    }
}

impl Figures for Load {
    fn add(&mut self, Load { row: more, votes }: &Load) {
        let row = &mut self.row;
        row.requests += more.requests;
        row.writes += more.writes;
        row.errors += more.errors;
        row.refused += more.refused;
        row.received_bytes += more.received_bytes;
        row.sent_bytes += more.sent_bytes;
        row.micros += more.micros;
        if row.example == more.example {
            self.votes += votes;
        } else {
            if *votes > self.votes {
                row.example.clone_from(&more.example);
            }
            self.votes = self.votes.abs_diff(*votes);
        }
    }

    fn measures(&self) -> [u64; 3] {
        [self.row.requests, self.row.received_bytes + self.row.sent_bytes, self.row.micros]
    }
}
