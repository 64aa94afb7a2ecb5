"""Staggered attempts to reach one of several addresses, as in RFC 8305 (docs/adr/0160).

An attempt starts when the one before it has failed, or has had its head start. None is cut short, so a slow node is never taken for a dead one.
The first answer wins, and the addresses that it has overtaken are doubted until they answer, too. Attempts must therefore change nothing.
"""

from __future__ import annotations

import socket
import sys
import threading
from collections.abc import Callable, Sequence
from typing import Generic, NamedTuple, TypeVar

from chronik._clock import monotonic
from chronik._kafka.client.connection.doubts import Address, doubts

HEAD_START_S = 0.25
HEAD_START_S_MAX = 1.0
"""An address gets twice the time of its last answer, within these bounds."""

Answer = TypeVar("Answer")
Attempt = tuple[Address, Callable[[], Answer]]
Errors = tuple[type[Exception], ...]


class Failure(NamedTuple):
    address: Address
    error: Exception


class AllFailedError(Exception):
    """No attempt has succeeded. `failures` is in the order of the attempts."""

    def __init__(self, failures: list[Failure]) -> None:
        super().__init__("; ".join(f"{host}:{port}: {error}" for (host, port), error in failures))
        self.failures = failures


def race(
    attempts: Sequence[Attempt[Answer]],
    passing: Errors,
    discard: Callable[[Answer], None] = lambda _: None,
    watch: Callable[[], None] | None = None,
    head_start_s: float = HEAD_START_S,
) -> tuple[Address, Answer]:
    """Return the first answer, with its address. Doubted addresses start last. Raises AllFailedError.

    `passing`: the errors after which the next attempt starts. Any other is raised, unless an attempt that has started succeeds.
    `discard` gets the later answers, on any thread. `watch` is called after each head start without an answer, and may raise.
    `head_start_s`: the least that an attempt gets.
    """
    ordered = sorted(attempts, key=lambda attempt: attempt[0] in doubts)
    needs_threads = len(ordered) > 1 or watch is not None
    return _Race(ordered, passing, discard, needs_threads and _threads_share_sockets()).run(watch, head_start_s)


def _threads_share_sockets() -> bool:
    """Return False after gevent's `patch_all(thread=False)`: its sockets work only on the thread that has opened them."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is None or not monkey.is_module_patched(socket.__name__) or bool(monkey.is_module_patched(threading.__name__))


class _Race(Generic[Answer]):
    """The state of one race. Without threads, the attempts run in turn. `_changed` protects `_errors`, `_winner` and `_is_over`."""

    def __init__(self, attempts: Sequence[Attempt[Answer]], passing: Errors, discard: Callable[[Answer], None], has_threads: bool) -> None:
        self._attempts = attempts
        self._passing = passing
        self._discard = discard
        self._has_threads = has_threads
        self._threads: dict[int, threading.Thread] = {}
        self._started = 0
        self._changed = threading.Condition()
        self._errors: dict[int, Exception] = {}
        self._winner: tuple[int, Answer] | None = None
        self._is_over = False

    def run(self, watch: Callable[[], None] | None, head_start_s: float) -> tuple[Address, Answer]:
        try:
            while self._winner is None and (self._may_start() or len(self._errors) < self._started):
                self._step(watch, head_start_s)
        except BaseException:
            with self._changed:
                self._is_over = True
            if self._winner is not None:
                self._discard(self._winner[1])
            raise
        if self._winner is None:
            raise self._error()
        number, answer = self._winner
        if number in self._threads:
            self._threads[number].join()  # the process may fork next
        return self._attempts[number][0], answer

    def _step(self, watch: Callable[[], None] | None, head_start_s: float) -> None:
        """Start the next attempt, if there is one, and wait for any to end."""
        failed = len(self._errors)
        if self._may_start():
            address = self._attempts[self._started][0]
            head_start_s = max(head_start_s, min(2 * doubts.answer_s(address), HEAD_START_S_MAX))
            self._start_next()
        with self._changed:
            has_news = self._changed.wait_for(lambda: self._is_over or len(self._errors) >= min(failed + 1, self._started), head_start_s)
        if not has_news and watch is not None:
            watch()

    def _may_start(self) -> bool:
        return self._started < len(self._attempts) and self._final_error() is None

    def _final_error(self) -> Exception | None:
        return next((error for error in self._errors.copy().values() if not isinstance(error, self._passing)), None)

    def _start_next(self) -> None:
        number = self._started
        self._started += 1
        if self._has_threads:
            thread = threading.Thread(target=self._attempt, args=(number,), name="kafka-attempt", daemon=True)
            try:
                thread.start()
            except RuntimeError:  # an exit handler, or a process at its limit
                self._has_threads = False
            else:
                self._threads[number] = thread
                return
        self._attempt(number)

    def _attempt(self, number: int) -> None:
        address, ask = self._attempts[number]
        began_s = monotonic()
        try:
            answer = ask()
        except Exception as error:  # noqa: BLE001 - the caller of `race` gets it
            with self._changed:
                self._errors[number] = error
                self._changed.notify()
            return
        with self._changed:
            is_late = self._is_over
            if not is_late:
                self._doubt_first(number)
                self._winner = number, answer
                self._is_over = True
            doubts.trust(address, monotonic() - began_s)
            self._changed.notify()
        if is_late:
            self._discard(answer)

    def _doubt_first(self, count: int) -> None:
        for address, _ in self._attempts[:count]:
            doubts.add(address)

    def _error(self) -> Exception:
        final = self._final_error()
        if final is not None:
            return final
        self._doubt_first(self._started)
        return AllFailedError([Failure(self._attempts[number][0], self._errors[number]) for number in range(self._started)])
