"""Reasons why a connection dispatches no frames: the flags in `Connection.blocked`."""

from __future__ import annotations

from typing import Final

EXCLUSIVE: Final = 1  # a request that is not pipelined has no response yet; later ones wait, as in Kafka
IN_FLIGHT: Final = 2  # too many requests, or bytes of them, without a response
WRITE: Final = 4  # the client does not read its responses
PRESSURE: Final = 8  # producers are paused, and the next request is a Produce
CLOSING: Final = 16
MEMORY: Final = 32  # the memory budget is short, and this connection holds more than its share
TURN: Final = 64  # it waits in the queue of `Turns`
QUOTA: Final = 128  # its client has exceeded a quota
PIECES: Final = 256  # a large response is being encrypted piece by piece
PIPELINED: Final = 512  # the next request runs alone, and an earlier one that is pipelined has no response yet

STOPS_READING: Final = IN_FLIGHT | WRITE | PRESSURE | CLOSING | MEMORY | QUOTA | PIPELINED
