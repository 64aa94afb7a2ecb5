"""Elections (sections 5.2 and 5.4.1 of the Raft paper, 4.2.3 and 9.6 of the thesis).

A pre-vote checks whether an election could be won; it changes no term and no vote. A vote is sent only when it is durable, and so are a candidate's
requests, because they imply its own vote. Candidates do not ask learners. A replica that is asked votes even if it knows itself only as a learner: it
may have become a voter since.
"""

from __future__ import annotations

from raft.core.leader import become_leader, send_heartbeat
from raft.core.membership import VoteResult, decode
from raft.core.message import Message, MessageType
from raft.core.state import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE, CoreState

PRE_VOTE = MessageType.PRE_VOTE
PRE_VOTE_RESPONSE = MessageType.PRE_VOTE_RESPONSE
VOTE = MessageType.VOTE
VOTE_RESPONSE = MessageType.VOTE_RESPONSE
SAYS_LEADER = frozenset((MessageType.APPEND, MessageType.HEARTBEAT, MessageType.INSTALL_SNAPSHOT, MessageType.TIMEOUT_NOW))
STALE_ANSWERS = {
    MessageType.APPEND: MessageType.APPEND_RESPONSE,
    MessageType.HEARTBEAT: MessageType.HEARTBEAT_RESPONSE,
    MessageType.INSTALL_SNAPSHOT: MessageType.SNAPSHOT_STATUS,
    MessageType.PRE_VOTE: MessageType.PRE_VOTE_RESPONSE,
    MessageType.VOTE: MessageType.VOTE_RESPONSE,
}


# Terms


def admit(core: CoreState, message: Message, leader_alive: bool) -> bool:
    """Apply the rules for a message of another term (5.1). Returns whether to process the message."""
    if message.term < core.term:
        answer_stale(core, message)
        return False
    kind = message.type
    if kind == PRE_VOTE or (kind == PRE_VOTE_RESPONSE and not message.reject):
        return True  # has the next term, which has not begun yet
    if kind == VOTE and protects_leader(core, message, leader_alive):
        return False
    if core.role == FOLLOWER and kind not in SAYS_LEADER and protects_leader(core, message, leader_alive):
        return False  # a late response: in its term this replica would know no leader, and vote while the lease of its leader counts on it
    core.become_follower(message.term, message.sender if kind in SAYS_LEADER else 0)
    return True


def answer_stale(core: CoreState, message: Message) -> None:
    """Respond to a request of an old term with the current term. Responses of old terms are ignored."""
    kind = STALE_ANSWERS.get(message.type)
    if kind is not None:
        core.answer(Message(kind, core.replica, message.sender, core.term, message.index, reject=True))


def protects_leader(core: CoreState, message: Message, leader_alive: bool) -> bool:
    """Whether to ignore a vote request because the leader is alive. Removed or partitioned replicas cannot depose a leader (thesis 4.2.3).

    Not ignored are requests of a leadership transfer, and those of the leader itself, because it no longer leads.
    """
    return leader_alive and core.leader not in (0, message.sender) and not message.transfer


# Candidate


def campaign(core: CoreState, transfer: bool) -> None:
    """Try to become the leader."""
    if core.role == LEADER or not may_campaign(core):
        return
    if transfer:
        start_vote(core, transfer=True)
    else:
        start_pre_vote(core)


def may_campaign(core: CoreState) -> bool:
    """Whether this replica may campaign: it is a voter, or was one before a change that is not known to be committed.

    In the second case it may be the only replica with the newest entries (thesis 4.2.2, figure 4.6). It does not count its own vote, because it
    is no voter in the current configuration.
    """
    if core.replica in core.membership.electorate:
        return True
    configurations = core.log.configurations
    if core.configuration_index <= core.commit_index or len(configurations) < 2:
        return False
    return core.replica in decode(configurations[-2][1]).electorate


def start_pre_vote(core: CoreState) -> None:
    """Start a pre-vote. No replica changes its term or vote."""
    core.role = PRE_CANDIDATE
    core.leader = 0
    core.changed = True
    core.votes = {core.replica: True}
    for message in requests(core, PRE_VOTE, core.term + 1, transfer=False):
        core.messages.append(message)
    count_votes(core)


def start_vote(core: CoreState, transfer: bool) -> None:
    """Start an election in a new term. Our own vote counts when it is durable. Only then are the vote requests sent."""
    core.role = CANDIDATE
    core.leader = 0
    core.votes = {}
    core.save_hard_state(max(core.term + 1, core.term_min), core.replica)
    core.messages_after_flush.extend(requests(core, VOTE, core.term, transfer))


def requests(core: CoreState, kind: MessageType, term: int, transfer: bool) -> list[Message]:
    log = core.log
    others = sorted(core.membership.electorate - {core.replica})
    return [Message(kind, core.replica, other, term, log.last_index, log.last_term, transfer=transfer) for other in others]


def on_own_vote_durable(core: CoreState) -> None:
    """Term and vote of this replica are durable: a candidate counts its own vote from now on."""
    if core.role == CANDIDATE and core.vote == core.replica:
        core.votes[core.replica] = True
        count_votes(core)


def on_vote_response(core: CoreState, message: Message) -> None:
    if core.role == CANDIDATE:
        core.votes.setdefault(message.sender, not message.reject)
        count_votes(core)


def on_pre_vote_response(core: CoreState, message: Message) -> None:
    """A granted pre-vote has the next term, a refusal the current one."""
    if core.role == PRE_CANDIDATE and message.term == (core.term if message.reject else core.term + 1):
        core.votes.setdefault(message.sender, not message.reject and holds_commit_of(core, message))
        count_votes(core)


def holds_commit_of(core: CoreState, grant: Message) -> bool:
    """Whether our log has the last entry that the voter knows to be committed. Older versions name none.

    A candidate without it cannot win, unless a voter has lost writes. It would then lead a majority that cannot follow it (docs/adr/0123).
    """
    return grant.index < core.log.first_index or core.log.term(grant.index) == grant.log_term


def count_votes(core: CoreState) -> None:
    result = core.membership.vote_result(core.votes)
    if result == VoteResult.LOST:
        core.become_follower(core.term, 0)
    elif result == VoteResult.WON:
        if core.role == PRE_CANDIDATE:
            start_vote(core, transfer=False)
        else:
            become_leader(core)


# Voter


def on_vote(core: CoreState, message: Message) -> None:
    """Stage the vote and send it when it is durable. A repeated request of the same candidate gets the same response."""
    granted = may_vote_for(core, message.sender) and is_up_to_date(core, message)
    if granted and core.vote != message.sender:
        core.save_hard_state(core.term, message.sender)
    core.answer(Message(VOTE_RESPONSE, core.replica, message.sender, core.term, reject=not granted))


def may_vote_for(core: CoreState, candidate: int) -> bool:
    """One vote per term (5.2), and none in a term that has a known leader."""
    return core.vote == candidate or (core.vote == 0 and core.leader == 0)


def is_up_to_date(core: CoreState, message: Message) -> bool:
    """Whether the candidate's log is as new as ours (5.4.1). An empty log has the index and term of its snapshot."""
    return (message.log_term, message.index) >= (core.log.last_term, core.log.last_index)


def on_pre_vote(core: CoreState, message: Message, leader_alive: bool) -> None:
    """Respond to a pre-vote without changing any state. Refuse if a leader is alive; if this replica leads, also send a heartbeat."""
    protected = protects_leader(core, message, leader_alive)
    allowed = message.term > core.term or may_vote_for(core, message.sender)
    if allowed and not protected and is_up_to_date(core, message):
        commit_term = core.log.term(core.commit_index) or 0
        core.answer(Message(PRE_VOTE_RESPONSE, core.replica, message.sender, message.term, core.commit_index, commit_term))
        return
    core.answer(Message(PRE_VOTE_RESPONSE, core.replica, message.sender, core.term, reject=True))
    progress = core.progress.get(message.sender)
    if core.role == LEADER and progress is not None:
        send_heartbeat(core, progress)


def on_timeout_now(core: CoreState, message: Message) -> None:
    """The leader transfers leadership to this replica: campaign at once, without a pre-vote (thesis 3.10)."""
    if core.role == FOLLOWER and core.leader in (0, message.sender):
        campaign(core, transfer=True)
