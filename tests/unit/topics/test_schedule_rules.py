"""The calendars of schedules, and what `every` refuses."""

import random
import subprocess
import sys
import zoneinfo
from datetime import UTC, datetime, timedelta
from types import ModuleType
from zoneinfo import ZoneInfo

import pytest

import chronik
from chronik._topics import handlers
from chronik._topics.schedules.rules import rule_of
from tests.support.examples import examples

HOUR_S = 3600
CHANGES = [
    ("Europe/Berlin", "2027-03-28T01:00Z"),
    ("Europe/Berlin", "2027-10-31T01:00Z"),
    ("America/New_York", "2027-11-07T06:00Z"),
    ("America/Santiago", "2027-04-04T03:00Z"),
    ("America/Santiago", "2027-09-05T04:00Z"),
    ("America/Havana", "2027-11-07T05:00Z"),
    ("Australia/Lord_Howe", "2027-04-03T15:00Z"),
    ("Australia/Lord_Howe", "2027-10-02T15:30Z"),
]


@pytest.fixture(autouse=True)
def _own_handlers():
    yield
    handlers.declared.clear()


def seconds(text):
    return int(datetime.fromisoformat(text).timestamp())


def ticks(rule, start_s, stop_s):
    found = []
    while (start_s := rule.after(start_s)) < stop_s:
        found.append(start_s)
    return found


@pytest.mark.parametrize(
    ("expression", "start", "expected"),
    [
        ("30 2 * * *", "2027-03-27T00:00Z", ["03-27 02:30+0100", "03-28 03:00+0200", "03-29 02:30+0200"]),
        ("30 2 * * *", "2027-10-30T00:00Z", ["10-30 02:30+0200", "10-31 02:30+0200", "11-01 02:30+0100"]),
        ("30 2 * * *", "2027-10-31T01:15Z", ["11-01 02:30+0100"]),
        ("30 * * * *", "2027-10-31T00:00Z", ["10-31 02:30+0200", "10-31 02:30+0100", "10-31 03:30+0100"]),
        ("30 * * * *", "2027-03-28T00:00Z", ["03-28 01:30+0100", "03-28 03:30+0200"]),
        ("0 9 L * *", "2027-02-01T00:00Z", ["02-28 09:00+0100", "03-31 09:00+0200"]),
        ("0 9 * * mon#1", "2027-02-02T00:00Z", ["03-01 09:00+0100", "04-05 09:00+0200"]),
    ],
)
def test_the_ticks_in_berlin(expression, start, expected):
    rule = rule_of(expression, "Europe/Berlin")
    found = ticks(rule, seconds(start), seconds(start) + 1600 * HOUR_S)[: len(expected)]
    assert [f"{datetime.fromtimestamp(one, rule.zone):%m-%d %H:%M%z}" for one in found] == expected


def plain_ticks(minutes, hours, zone, start_s, stop_s):
    """Watches the wall clock minute by minute. A fixed time ticks when the clock first reaches or passes it."""
    found = []
    reached = datetime.fromtimestamp(start_s, zone).replace(tzinfo=None)
    for time_s in range(start_s + 60, stop_s, 60):
        wall = datetime.fromtimestamp(time_s, zone).replace(tzinfo=None)
        passed = [reached + timedelta(minutes=step + 1) for step in range((wall - reached) // timedelta(minutes=1))]
        reached = max(reached, wall)
        shown = passed if minutes and hours else [wall]
        if any(one.minute in (minutes or range(0, 60, 20)) and one.hour in (hours or range(24)) for one in shown):
            found.append(time_s)
    return found


@pytest.mark.parametrize(("zone", "change"), CHANGES)
def test_ticks_around_a_change_of_the_clocks_follow_a_plain_model(zone, change):
    chance = random.Random(change)
    start_s = seconds(change) - 26 * HOUR_S
    stop_s = seconds(change) + 26 * HOUR_S
    assert len({datetime.fromtimestamp(seconds(change) + step, ZoneInfo(zone)).utcoffset() for step in (-1, 0)}) == 2
    for _ in range(examples(30)):
        minutes = chance.sample([0, 10, 30, 45, 59], chance.randrange(3))
        hours = chance.sample([23, 0, 1, 2, 3, 12], chance.randrange(3))
        rule = rule_of(f"{','.join(map(str, minutes)) or '*/20'} {','.join(map(str, hours)) or '*'} * * *", zone)
        expected = plain_ticks(minutes, hours, rule.zone, start_s, stop_s)
        assert ticks(rule, start_s, stop_s) == expected, rule.text
        for now_s in (seconds(change) + chance.randrange(-2 * HOUR_S, 2 * HOUR_S) for _ in range(5)):
            if expected[0] <= now_s < expected[-1]:
                assert rule.after(now_s) == min(one for one in expected if one > now_s), (rule.text, now_s)
                assert rule.newest(expected[0], now_s) == max(one for one in expected if one <= now_s), (rule.text, now_s)


def test_the_newest_tick_after_a_year_takes_few_steps(monkeypatch):
    rule = rule_of(timedelta(seconds=1), None)
    asked = []
    monkeypatch.setattr(rule, "after", lambda time_s, after=rule.after: asked.append(time_s) or after(time_s))
    assert rule.newest(1000, 31_537_000) == 31_537_000
    assert len(asked) < 30


def test_periods_count_from_1970_and_utc_is_the_default():
    assert rule_of(timedelta(hours=6), None).after(seconds("2027-05-01T07:10Z")) == seconds("2027-05-01T12:00Z")
    assert rule_of("0 3 * * *", None).after(seconds("2027-05-01T03:00Z")) == seconds("2027-05-02T03:00Z")
    assert rule_of(" 0  3 * * mon", ZoneInfo("Europe/Berlin")).text == rule_of("0 3 * * MON", "Europe/Berlin").text


@pytest.mark.parametrize(
    ("spelling", "plain"),
    [
        ("@hourly", "0 * * * *"),
        (" @Daily ", "0 0 * * *"),
        ("@weekly", "0 0 * * SUN"),
        ("@monthly", "0 0 1 * *"),
        ("@yearly", "0 0 1 JAN *"),
        ("0 9 * * SAT-SUN", "0 9 * * 6,0"),
        ("0 9 * * friday-monday", "0 9 * * 5,6,0,1"),
        ("0 9 * * 7-2", "0 9 * * 0,1,2"),
        ("0 9 * * 0-7", "0 9 * * *"),
        ("0 9 * * MON-SUN", "0 9 * * *"),
        ("0 9 * * Monday#1", "0 9 * * 1#1"),
        ("0 22-6/3,12 * * *", "0 22,1,4,12 * * *"),
        ("0 0 1 November-February *", "0 0 1 11,12,1,2 *"),
    ],
)
def test_the_spellings_of_crontabs_tick_like_their_plain_forms(spelling, plain):
    span = seconds("2026-12-24T00:00Z"), seconds("2027-03-02T00:00Z")
    assert ticks(rule_of(spelling, "Europe/Berlin"), *span) == ticks(rule_of(plain, "Europe/Berlin"), *span) != []


def test_any_range_of_hours_counts_around_the_clock():
    chance = random.Random(1)
    midnight_s = seconds("2027-05-01T00:00Z")
    for _ in range(examples(200)):
        first, length, step = chance.randrange(24), chance.randrange(24), chance.randrange(1, 8)
        rule = rule_of(f"0 {first}-{(first + length) % 24}/{step} * * *", None)
        hours = [(one - midnight_s) // HOUR_S for one in ticks(rule, midnight_s - 1, midnight_s + 24 * HOUR_S)]
        assert hours == sorted((first + passed) % 24 for passed in range(0, length + 1, step)), rule.text


def test_any_text_is_a_rule_or_a_clear_error():
    chance = random.Random(2)
    words = ["*", "1", "7", "31", "0", "99", "-", "/", ",", "#", "L", "MON", "JUNE", "é", "²", "@", "?"]
    refused = 0
    for _ in range(examples(1000)):
        fields = ["*"] * 5
        fields[chance.randrange(5)] = "".join(chance.choices(words, k=chance.randrange(1, 6)))
        try:
            rule_of(" ".join(fields), None)
        except ValueError as error:
            refused += 1
            assert any(text in str(error) for text in ("no cron expression", "is unknown", "has no tick")), fields
    assert 0 < refused < examples(1000)


def report(due): ...


@pytest.mark.parametrize(
    ("expression", "doubt"),
    [
        ("0 3 1-7 * MON", "also on each weekday MON"),
        ("* 3 * * *", "every minute"),
        ("* */6 * * *", "every minute"),
        ("* * * * SUN", "every minute"),
        ("*/45 * * * *", "*/45 begins again with each hour"),
        ("*/90 * * * *", "only one minute in each hour; give a timedelta"),
        ("*/120 * * * *", "*/120 is longer than its field"),
        ("0 0-23/48 * * *", "only one hour in each day"),
        ("0 0 * * */14", "only one weekday in each week"),
        ("*/60 */24 * * *", None),
        ("0 */5 * * *", "*/5 begins again with each day"),
        ("0 0 */14 * *", "*/14 begins again with each month"),
        ("0 3 31 * *", "without a day 31"),
        *((plain, None) for plain in ("* * * * *", "* 9-17 * * MON-FRI", "0-59 3 * * *", "*/15 */6 * */3 *", "0 3 29 2 *", "0 3 31 1-12 *")),
        *((plain, None) for plain in ("0 3 L * *", "0 3 * * MON#1", "0,45 * * * *", "@hourly", "@weekly")),
    ],
)
def test_an_expression_that_people_misread_warns_when_it_is_declared(expression, doubt, caplog):
    chronik.every(expression, name="report")(report)
    assert [doubt in message and "schedule report" in message for message in caplog.messages] == ([True] if doubt else [])


@pytest.mark.parametrize(
    ("when", "options", "kind", "text"),
    [
        ("0 3 * *", {}, ValueError, "five fields"),
        ("0 0 3 * * *", {}, ValueError, "five fields"),
        ("@dayly", {}, ValueError, "one of @hourly, @daily"),
        ("@reboot", {}, ValueError, "when your program starts"),
        ("0 25-3 * * *", {}, ValueError, "bad hour"),
        ("0 22-3/0 * * *", {}, ValueError, "bad hour"),
        ("0 3 * * MONTAG", {}, ValueError, "bad day-of-week"),
        ("0 24 * * *", {}, ValueError, "bad hour"),
        ("0 0 30 2 *", {}, ValueError, "bad day-of-month"),
        ("0 0 */20 * 1L", {}, ValueError, "no tick in the next 50 years"),
        ("0 3 * * *", {"zone": "Berlin"}, ValueError, "time zone 'Berlin' is unknown"),
        ("0 3 * * *", {"zone": "Europe"}, ValueError, "is unknown"),
        ("0 3 * * *", {"zone": ""}, ValueError, "is unknown"),
        ("0 3 * * *", {"zone": 1}, TypeError, "name of a time zone"),
        (60, {}, TypeError, "a cron expression or a timedelta"),
        (report, {}, TypeError, "a cron expression or a timedelta"),
        (timedelta(0), {}, ValueError, "at least one"),
        (timedelta(seconds=1.5), {}, ValueError, "whole number of seconds"),
        (timedelta(days=1), {"zone": "Europe/Berlin"}, ValueError, "leave zone out"),
        (timedelta(days=1), {"name": "daily report"}, ValueError, "not the name of a schedule"),
        (timedelta(days=1), {"attempts": 0}, ValueError, "attempts is 0"),
        (timedelta(days=1), {"timeout": 0}, ValueError, "timeout is 0"),
    ],
)
def test_bad_arguments_are_refused_when_they_are_declared(when, options, kind, text):
    with pytest.raises(kind, match=text):
        chronik.every(when, **options)(report)
    assert not handlers.declared


def test_bad_functions_are_refused_when_they_are_declared():
    daily = chronik.every("0 3 * * *", zone=UTC)
    with pytest.raises(TypeError, match="time of its tick"):
        chronik.every("0 3 * * *", name="bare")(lambda: None)
    with pytest.raises(ValueError, match="give name="):
        daily(lambda due: None)
    assert daily(report) is report
    with pytest.raises(ValueError, match=r"has the schedule .*report already"):
        chronik.every("0 4 * * *")(report)
    chronik.every("0 4 * * *", name="again")(report)
    assert len(handlers.handlers_of([report])) == 2


def test_a_script_has_the_name_of_its_module(monkeypatch):
    script = ModuleType("__main__")
    script.__file__ = "/srv/reports.py"
    monkeypatch.setitem(sys.modules, "__main__", script)
    monkeypatch.setattr(report, "__module__", "__main__")
    chronik.every(timedelta(hours=1))(report)
    assert handlers.declared[0].topic == "schedule.reports.report"


def test_only_cron_needs_its_library_and_only_zones_their_database(monkeypatch):
    monkeypatch.setitem(sys.modules, "tzdata", None)
    for name in [one for one in sys.modules if one.startswith("tzdata.")]:
        monkeypatch.delitem(sys.modules, name)
    zoneinfo.reset_tzpath([])
    try:
        chronik.every("0 3 * * *")
        with pytest.raises(ValueError, match="install the Python package tzdata"):
            chronik.every("0 3 * * *", zone="Africa/Lome")
    finally:
        zoneinfo.reset_tzpath()
    monkeypatch.setitem(sys.modules, "cronsim", None)
    chronik.every(timedelta(hours=1))
    with pytest.raises(ModuleNotFoundError, match=r"extra chronik\[schedules\]"):
        chronik.every("0 3 * * *")


def test_a_doubt_is_called_a_warning_before_the_log_is_set_up():
    program = "import chronik; chronik.every('*/90 * * * *', name='report')(lambda due: None)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stderr.startswith("warning: check the rule */90")
