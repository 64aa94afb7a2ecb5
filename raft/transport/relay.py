"""Copies bytes between two sockets that do not block. It uses no transports, because each would need several turns of a busy loop to start."""

from __future__ import annotations

import asyncio
import socket

_PIECE_BYTES = 64 << 10
_PIECES_PER_TURN = 32


async def relay(one: socket.socket, other: socket.socket) -> None:
    """Copy in both directions until one socket has ended. The caller closes both."""
    ended = asyncio.Event()
    directions = (_Direction(one, other, ended), _Direction(other, one, ended))
    try:
        await ended.wait()
    finally:
        for direction in directions:
            direction.stop()


async def wait_readable(source: socket.socket) -> None:
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(source, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(source)


class _Direction:
    """Invariant: it waits either for the source or, while `_unsent` has bytes, for the target. So it holds at most one piece."""

    def __init__(self, source: socket.socket, target: socket.socket, ended: asyncio.Event) -> None:
        self._loop = asyncio.get_running_loop()
        self._source = source
        self._target = target
        self._ended = ended
        self._unsent = b""
        self._loop.add_reader(source, self._read)

    def stop(self) -> None:
        self._loop.remove_reader(self._source)
        self._loop.remove_writer(self._target)

    def _read(self) -> None:
        """Reads on after a short piece, because uvloop reports a connection that was reset only once."""
        for _ in range(_PIECES_PER_TURN):
            if not self._read_piece() or self._unsent:
                break
        if self._unsent:
            self._loop.remove_reader(self._source)
            self._loop.add_writer(self._target, self._write)

    def _read_piece(self) -> int:
        try:
            piece = self._source.recv(_PIECE_BYTES)
        except BlockingIOError:
            return 0
        except OSError:
            piece = b""
        if piece:
            self._send(piece)
        else:
            self._ended.set()
        return len(piece)

    def _write(self) -> None:
        self._send(self._unsent)
        if not self._unsent:
            self._loop.remove_writer(self._target)
            self._loop.add_reader(self._source, self._read)

    def _send(self, piece: bytes) -> None:
        try:
            self._unsent = piece[self._target.send(piece) :]
        except BlockingIOError:
            self._unsent = piece
        except OSError:  # The other direction passes on the target's last bytes, and then ends the relay.
            self._unsent = b""
