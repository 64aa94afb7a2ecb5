"""Commands say which jobs they drop, and ask or warn."""

import io
import sys

import pytest

from chronik._jobs.client.losses import loss_lines
from chronik._jobs.reports import JobLoss, JobLosses
from cli.ctl.command import CommandError, Exit, Session
from cli.ctl.consequences import confirm_consequences

pytestmark = pytest.mark.area("jobs")

LOSS = ["this drops 3 jobs"]


class Terminal(io.StringIO):
    def isatty(self):
        return True


def outcome(monkeypatch, stdin, consequences, yes, always_asks):
    monkeypatch.setattr(sys, "stdin", stdin)
    try:
        confirm_consequences(Session(), consequences, "Go on?", yes, always_asks=always_asks)
    except CommandError as error:
        return error.code
    return Exit.OK


@pytest.mark.parametrize(("always_asks", "yes", "code"), [(False, False, Exit.OK), (True, False, Exit.USAGE), (True, True, Exit.OK)])
def test_script_is_warned_and_needs_yes_only_where_it_always_did(monkeypatch, capsys, always_asks, yes, code):
    assert outcome(monkeypatch, io.StringIO(), LOSS, yes, always_asks) == code
    assert capsys.readouterr().err == "warning: this drops 3 jobs\n"


@pytest.mark.parametrize(("answer", "code"), [("y\n", Exit.OK), ("n\n", Exit.FAILED)])
def test_terminal_is_asked_after_the_counts(monkeypatch, capsys, answer, code):
    assert outcome(monkeypatch, Terminal(answer), LOSS, False, False) == code
    assert capsys.readouterr().err.startswith("warning: this drops 3 jobs\nGo on?")


def test_harmless_change_asks_nothing(monkeypatch, capsys):
    assert outcome(monkeypatch, Terminal("n\n"), [], False, False) == Exit.OK
    assert capsys.readouterr().err == ""


def test_losses_are_worded_by_queue():
    queues = [JobLoss("bill", "orders", {"waiting": 2, "delayed": 1}), JobLoss("bill", "dlq.bill", {"dead": 1})]
    assert loss_lines(JobLosses(3, 1, queues, ["no leader"])) == [
        "this drops 3 unfinished jobs of group bill in orders (1 delayed, 2 waiting)",
        "this drops 1 open dead letter of group bill in dlq.bill",
        "this may drop jobs that could not be counted: no leader",
    ]
