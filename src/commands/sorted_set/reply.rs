//! Writes members and scores.

use crate::protocol::resp::writer::ReplyWriter;
use crate::types::double;
use crate::types::sorted_set::Scored;

pub(super) fn write_score(out: &mut ReplyWriter<'_>, score: Option<f64>) {
    match score {
        Some(score) => out.double(&double::format(score)),
        None => out.null(),
    }
}

/// How an array of members includes their scores.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scores {
    Omitted,
    Interleaved,
    Paired,
}

impl Scores {
    /// The form that `WITHSCORES` selects in the client's protocol.
    pub(super) fn requested(with_scores: bool, out: &ReplyWriter<'_>) -> Self {
        match with_scores {
            false => Self::Omitted,
            true if out.is_resp3() => Self::Paired,
            true => Self::Interleaved,
        }
    }

    pub(super) fn write_header(self, out: &mut ReplyWriter<'_>, members: usize) {
        out.array(if self == Self::Interleaved { 2 * members } else { members });
    }

    pub(super) fn write(self, out: &mut ReplyWriter<'_>, (score, member): Scored<'_>) {
        if self == Self::Paired {
            out.array(2);
        }
        out.bulk(member);
        if self != Self::Omitted {
            write_score(out, Some(score));
        }
    }
}
