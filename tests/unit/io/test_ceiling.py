"""Freed memory goes back to the system before the process exceeds its budget."""

from __future__ import annotations

from broker.io.allocator import CEILING_INTERVAL_S_MIN, MIB, Ceiling
from broker.memory import MemoryBudget


class Process:
    def __init__(self) -> None:
        self.used_mib = self.freed_mib = self.trims = 0
        self.budget = MemoryBudget(252 * MIB)  # the ceiling is at 300 MiB
        self.ceiling = Ceiling(self.budget, lambda: (self.used_mib + self.freed_mib) * MIB, self.trim)

    def trim(self) -> None:
        self.freed_mib = 0
        self.trims += 1

    def check(self, used_mib: int, freed_mib: int = 0) -> float:
        self.used_mib, self.freed_mib = used_mib, freed_mib
        return self.ceiling.check()


def test_freed_memory_is_kept_only_below_the_limit() -> None:
    process = Process()
    process.budget.account("clients").set(160 * MIB)
    process.check(240, 59)
    assert process.freed_mib == 59
    process.check(240, 61)
    assert process.freed_mib == 0


def test_memory_in_no_account_is_found_after_a_peak_below_the_limit() -> None:
    process = Process()
    process.check(120, 130)
    assert process.trims == 0
    process.check(120, 170)
    assert process.budget.used_bytes == 40 * MIB


def test_checks_are_frequent_only_near_the_limit() -> None:
    process = Process()
    assert process.check(44) == 0.25
    assert process.check(299) == CEILING_INTERVAL_S_MIN


def test_a_process_that_needs_more_than_the_limit_is_left_alone_until_it_grows() -> None:
    process = Process()
    for used_mib, trims in ((400, 1), (401, 1), (420, 2), (200, 2), (310, 3)):
        process.check(used_mib)
        assert process.trims == trims


def test_memory_in_no_account_leaves_less_for_clients() -> None:
    process = Process()
    clients, other = process.budget.account("clients"), process.budget.account("other")
    clients.set(150 * MIB)
    process.check(80 + 150 + 50, 30)
    assert other.used_bytes == 50 * MIB and process.budget.short
    clients.set(0)
    process.check(80 + 50, 150)
    assert other.used_bytes == 50 * MIB, "freed memory does not count"
    process.check(80 + 10)
    assert other.used_bytes == 10 * MIB


def test_memory_in_no_account_never_uses_up_the_budget() -> None:
    process = Process()
    process.check(2000)
    assert 62 * MIB < process.budget.used_bytes <= 63 * MIB


def test_memory_is_seldom_returned_below_the_limit() -> None:
    process = Process()
    seconds = 0.0
    while seconds < 12:
        seconds += process.check(100, 190)
    assert process.trims == 3


def test_memory_that_is_reserved_but_not_resident_does_not_erase_what_was_found() -> None:
    process = Process()
    process.check(120, 190)
    for reserved_mib in (130, 0):
        process.budget.account("fetches").set(reserved_mib * MIB)
        process.check(120)
    assert process.budget.used_bytes == 40 * MIB
