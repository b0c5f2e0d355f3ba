//! Checks peers' messages before raft-rs gets them. raft-rs panics on messages that contradict what it knows. A correct
//! peer can send such a message, too, if this master has lost entries that it had acknowledged.
//!
//! Invariant: a message that passes does not make raft-rs panic.

use raft::eraftpb::{Message, MessageType};
use raft::{RawNode, StateRole};

use super::journal::BOOTSTRAP_INDEX;
use super::log::RaftLog;
use super::members::GroupState;

/// Why a message does not reach raft-rs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    Malformed(&'static str),
    /// A read for the active master, which this one is not any more: raft-rs would forward it, perhaps in circles. Or a
    /// request for a vote that this master may not give now. The sender will repeat it.
    Stale,
    /// By the active master's knowledge, this master had entries that it does not have any more: its disk has lost
    /// state that it had acknowledged. Or it has committed other entries than the active master, as after most masters have
    /// returned to old copies. It must not vote, and can go on only under a new id.
    LostState,
}

pub fn vet(node: &RawNode<RaftLog>, message: &Message) -> Result<(), Rejection> {
    let malformed = |reason| Err(Rejection::Malformed(reason));
    let kind = message.get_msg_type();
    if message.to != node.raft.id || message.from == 0 || message.from == node.raft.id {
        return malformed("the sender or the receiver is wrong");
    }
    if (message.term == 0) != (kind == MessageType::MsgReadIndex) {
        return malformed("it lacks a term, or has one that it must not have");
    }
    if message.request_snapshot != 0 {
        return malformed("it asks for a snapshot");
    }
    match kind {
        MessageType::MsgAppend => vet_append(node, message),
        MessageType::MsgSnapshot => vet_snapshot(message),
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp if message.entries.len() != 1 => {
            malformed("a read has one entry")
        }
        // This master's disk is empty, perhaps because it was replaced. The old disk may have acknowledged entries that
        // the candidate lacks. So this master votes only once an active master has sent it the log.
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
            if node.raft.raft_log.last_index() == BOOTSTRAP_INDEX && message.index > BOOTSTRAP_INDEX =>
        {
            Err(Rejection::Stale)
        }
        MessageType::MsgReadIndex if node.raft.state != StateRole::Leader => Err(Rejection::Stale),
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => Ok(()),
        _ if !message.entries.is_empty() => malformed("it has entries that it must not have"),
        MessageType::MsgHeartbeat => {
            // Its commit index is the lower one of what this master has acknowledged and what is committed.
            match message.term >= node.raft.term && message.commit > node.raft.raft_log.last_index() {
                true => Err(Rejection::LostState),
                false => Ok(()),
            }
        }
        MessageType::MsgAppendResponse => {
            // It is valid in two cases: the message is from an earlier term, or this master has sent entries, crashed
            // before they were written, and is not the leader any more.
            let is_ours = node.raft.state == StateRole::Leader && message.term == node.raft.term;
            match is_ours && !message.reject && message.index > node.raft.raft_log.last_index() {
                true => malformed("it acknowledges entries that were not sent"),
                false => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

fn vet_append(node: &RawNode<RaftLog>, message: &Message) -> Result<(), Rejection> {
    let (mut index, mut term) = (message.index, message.log_term);
    if (index == 0) != (term == 0) {
        return Err(Rejection::Malformed("the entry before its entries is not valid"));
    }
    for entry in &message.entries {
        let terms = term.max(1)..=message.term;
        if Some(entry.index) != index.checked_add(1) || !terms.contains(&entry.term) {
            return Err(Rejection::Malformed("its entries have gaps or wrong terms"));
        }
        (index, term) = (entry.index, entry.term);
    }
    let log = &node.raft.raft_log;
    // The entry before counts, too: this master would reject every append, and still look like a standby.
    let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
    let mut claimed = std::iter::once((message.index, message.log_term)).chain(entries);
    // A compacted entry has term 0.
    let contradicts =
        |(index, term)| index <= log.committed && log.term(index).is_ok_and(|own| own != 0 && own != term);
    if message.term >= node.raft.term && claimed.any(contradicts) { Err(Rejection::LostState) } else { Ok(()) }
}

fn vet_snapshot(message: &Message) -> Result<(), Rejection> {
    let snapshot = message.get_snapshot();
    let (meta, conf) = (snapshot.get_metadata(), snapshot.get_metadata().get_conf_state());
    let mut ids: Vec<u64> = conf.voters.iter().chain(&conf.learners).copied().collect();
    ids.sort_unstable();
    let distinct = ids.windows(2).all(|pair| pair[0] != pair[1]);
    let sound = meta.index > 0
        && meta.term <= message.term
        && !conf.voters.is_empty()
        && distinct
        && !ids.contains(&0)
        && GroupState::decode(&snapshot.data).is_ok();
    if sound { Ok(()) } else { Err(Rejection::Malformed("its snapshot is not valid")) }
}
