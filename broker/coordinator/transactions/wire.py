"""Requests between transaction coordinators and partition leaders, as msgpack arrays.

`txn.markers`: a coordinator asks partition leaders to write markers. `txn.verify`: a partition leader asks a coordinator whether the partition
belongs to a transaction. Responses have one error code per element.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from broker.partition.verification import TransactionQuestion

METHOD_MARKERS = "txn.markers"
METHOD_VERIFY = "txn.verify"

Reply = Callable[["bytes | None"], None]
Send = Callable[[int, str, bytes, Reply], None]
"""(broker id, method, payload, reply). `reply` is called exactly once, with None if there was no response. Calls to this broker are served
directly."""


class MarkerItem(msgspec.Struct, frozen=True, array_like=True):
    """A request for one marker.

    `leader_epoch`: the term that the request is meant for. It is refused in any other term. Nodes before 0.6.0 ignore `decided_ms`.

    `takes_for_open`: the sender knows of no restore that has replaced the topic. Nodes before 0.9.0 ignore it.
    """

    group: bytes
    leader_epoch: int
    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    commit: bool
    decided_ms: int = -1
    takes_for_open: bool = False


class MarkerRequest(msgspec.Struct, frozen=True, array_like=True):
    """(incarnation, sequence) increases with each request from one node to another. A request that arrives after its retry is refused: a marker of an
    old transaction must not end the producer's next one."""

    incarnation: int
    sequence: int
    markers: list[MarkerItem]


_encode = msgspec.msgpack.encode
_marker_decoder = msgspec.msgpack.Decoder(MarkerRequest)
_question_decoder = msgspec.msgpack.Decoder(list[TransactionQuestion])
_errors_decoder = msgspec.msgpack.Decoder(list[int])


def encode_markers(request: MarkerRequest) -> bytes:
    return _encode(request)


def decode_markers(payload: bytes) -> MarkerRequest:
    """Raises msgspec.MsgspecError."""
    return _marker_decoder.decode(payload)


def encode_questions(questions: list[TransactionQuestion], with_topic_ids: bool) -> bytes:
    """Nodes before 0.9.0 cannot decode a question with a topic id."""
    return _encode(questions if with_topic_ids else [one[:-1] for one in questions])


def decode_questions(payload: bytes) -> list[TransactionQuestion]:
    """Raises msgspec.MsgspecError."""
    return _question_decoder.decode(payload)


def encode_errors(errors: list[int]) -> bytes:
    return _encode(errors)


def decode_errors(payload: bytes | None, count: int) -> list[int] | None:
    """Return the error codes of a response to `count` elements, None if the response is missing or invalid."""
    if payload is None:
        return None
    try:
        errors = _errors_decoder.decode(payload)
    except msgspec.MsgspecError:
        return None
    return errors if len(errors) == count else None
