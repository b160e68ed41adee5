//! Checksums of the parts of a step's effects. They are small enough to record, and show which part differs
//! in a replay.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::Effects;
use crate::core::codec::{DecodeError, Reader, Wire, Writer, crc32c};
use crate::core::kv::Response;
use crate::core::raft::Leadership;
use crate::core::replica::{Answer, Reply};

/// A part of what a step asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Part {
    /// What is written to the log on disk.
    Write,
    /// Messages of consensus.
    Messages,
    /// Requests that are passed on, and answers to those of others.
    Forwards,
    /// What is done with snapshots.
    Snapshots,
    /// What is applied, and whether somebody waits for the responses.
    Apply,
    /// Answers to clients.
    Answers,
    /// Timers that are set and cancelled.
    Timers,
    /// Leadership that began or ended, and confirmed reads.
    Leadership,
}

impl Part {
    /// All parts.
    pub const ALL: [Part; 8] = [
        Part::Write,
        Part::Messages,
        Part::Forwards,
        Part::Snapshots,
        Part::Apply,
        Part::Answers,
        Part::Timers,
        Part::Leadership,
    ];

    /// This part of what a step asks for, for a person; nothing if there is none.
    #[must_use]
    pub fn describe(self, effects: &Effects) -> Option<String> {
        let Effects { write, messages, forwards, stage, install, load, apply, .. } = effects;
        let mut bytes = Vec::new();
        encode(self, effects, &mut bytes);
        (!bytes.is_empty()).then(|| match self {
            Part::Write => format!("{write:?}"),
            Part::Messages => format!("{messages:?}"),
            Part::Forwards => format!("{forwards:?}"),
            Part::Snapshots => {
                let stage = stage.as_ref().map(|(stage, _)| stage);
                format!("stage {stage:?}, install {install:?}, load {load:?}, take {}", effects.take_snapshot)
            }
            Part::Apply => format!("({}, {}], responses {}", apply.after, apply.to, effects.wants_responses),
            Part::Answers => format!("{:?}", effects.answers),
            Part::Timers => format!("set {:?}, cancelled {:?}", effects.set, effects.cancelled),
            Part::Leadership => format!("{:?}, round {:?}", effects.leadership, effects.confirmed_round),
        })
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Part::Write => "write",
            Part::Messages => "messages",
            Part::Forwards => "forwards",
            Part::Snapshots => "snapshots",
            Part::Apply => "apply",
            Part::Answers => "answers",
            Part::Timers => "timers",
            Part::Leadership => "leadership",
        })
    }
}

/// The CRC-32C of each part's canonical bytes; nothing of a part that is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Output([Option<u32>; Part::ALL.len()]);

impl Output {
    /// That of `effects`. `buffer` is there to be used again.
    #[must_use]
    pub fn of(effects: &Effects, buffer: &mut Vec<u8>) -> Output {
        Output(Part::ALL.map(|part| {
            buffer.clear();
            encode(part, effects, buffer);
            (!buffer.is_empty()).then(|| crc32c(buffer))
        }))
    }

    /// The checksum of a part.
    #[must_use]
    pub fn part(&self, part: Part) -> Option<u32> {
        self.0[part as usize]
    }

    /// The parts in which two outputs differ.
    pub fn differences(self, other: Output) -> impl Iterator<Item = Part> {
        Part::ALL.into_iter().filter(move |part| self.part(*part) != other.part(*part))
    }
}

impl Wire for Output {
    /// A bit for each part that is there, the first one the lowest, then their checksums.
    fn encode(&self, out: &mut Vec<u8>) {
        let present = Part::ALL.iter().filter(|part| self.part(**part).is_some());
        out.put_u8(present.fold(0, |bits, part| bits | 1 << *part as u8));
        self.0.iter().flatten().for_each(|checksum| out.put_u32(*checksum));
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Output, DecodeError> {
        let bits = reader.u8()?;
        let mut output = Output::default();
        for part in Part::ALL.into_iter().filter(|part| bits & 1 << *part as u8 != 0) {
            output.0[part as usize] = Some(reader.u32()?);
        }
        Ok(output)
    }
}

/// Appends the canonical bytes of a part: none if nothing is asked for.
fn encode(part: Part, effects: &Effects, out: &mut Vec<u8>) {
    // Every field is named, so that a new one cannot be forgotten.
    let Effects {
        write,
        messages,
        forwards,
        stage,
        install,
        load,
        apply,
        wants_responses,
        take_snapshot,
        answers,
        set,
        cancelled,
        leadership,
        confirmed_round,
    } = effects;
    match part {
        Part::Write => write.iter().for_each(|write| write.encode(out)),
        Part::Messages => messages.iter().for_each(|envelope| envelope.encode(out)),
        Part::Forwards => forwards.iter().for_each(|(to, forward)| {
            to.encode(out);
            forward.encode(out);
        }),
        Part::Snapshots if stage.is_some() || install.is_some() || load.is_some() || *take_snapshot => {
            out.put_bool(stage.is_some());
            if let Some((stage, bytes)) = stage {
                stage.snapshot.encode(out);
                out.put_u64(stage.offset);
                bytes.encode(out);
            }
            install.encode(out);
            load.encode(out);
            out.put_bool(*take_snapshot);
        }
        Part::Apply if !apply.is_empty() || *wants_responses => {
            apply.after.encode(out);
            apply.to.encode(out);
            out.put_bool(*wants_responses);
        }
        Part::Answers => answers.iter().for_each(|answer| encode_answer(answer, out)),
        Part::Timers if !set.is_empty() || !cancelled.is_empty() => {
            for timers in [set, cancelled] {
                out.put_count(timers.iter().count());
                timers.iter().for_each(|timer| timer.encode(out));
            }
        }
        Part::Leadership if leadership.is_some() || confirmed_round.is_some() => {
            match leadership {
                None => out.put_u8(0),
                Some(Leadership::Ended) => out.put_u8(1),
                Some(Leadership::Began { term }) => {
                    out.put_u8(2);
                    term.encode(out);
                }
            }
            confirmed_round.encode(out);
        }
        Part::Snapshots | Part::Apply | Part::Timers | Part::Leadership => {}
    }
}

fn encode_answer(Answer { request, outcome }: &Answer<Response>, out: &mut Vec<u8>) {
    request.encode(out);
    match outcome {
        Ok(Reply::Applied { id, response }) => {
            out.put_u8(0);
            id.encode(out);
            response.encode(out);
        }
        Ok(Reply::Read { index }) => {
            out.put_u8(1);
            index.encode(out);
        }
        Ok(Reply::MembersChanged(configuration)) => {
            out.put_u8(2);
            configuration.encode(out);
        }
        Ok(Reply::Transferred) => out.put_u8(3),
        Err(failure) => {
            out.put_u8(4);
            failure.encode(out);
        }
    }
}
