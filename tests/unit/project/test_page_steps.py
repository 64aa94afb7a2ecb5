"""Readers copy commands into their own clusters, so no page may show a test's set-up as a step.

Set-up is a scene (`tests/integration/support/pages.py`).
"""

import re

import pytest

from tests.unit.project.manual import PAGES, ROOT

READING = re.compile(
    r"chronik (?:status|health|nodes|partitions|lag|term|ping-peers|connectivity-test|latency-breakdown|verify-data|debug-state"
    r"|\w+-(?:stats|status)|\w+ (?:list|describe|show|status))\b|(?:journalctl|grep|head|tail|sort) |curl -s(?: http\S+)+$"
)


def only_reads(command):
    unquoted = re.sub(r"""'.*?'|".*?\"""", "TEXT", command)
    return all(READING.match(part.strip()) for part in re.split(r"[|&;]+", unquoted))


def harmful_steps(page):
    """Yields the rule and the line for each step that a reader must not copy."""
    diagnosis_end = len(page.partition("**Repair**")[0]) if "**You see**" in page else 0
    earlier = ""
    for block in re.finditer(r"```console\n(.*?)```", page, re.DOTALL):
        for line in re.findall(r"^[$#] .*", block[1], re.MULTILINE):
            topic = re.search(r"chronik (?:produce|bench|topic delete) (\S+)", line)
            if line.startswith("#"):
                if not re.fullmatch(r"# on node \d+", line):
                    yield "a comment only names the machine", line
            elif block.start() < diagnosis_end and not only_reads(line[2:]):
                yield "a runbook changes nothing before its repair", line
            elif topic and f"topic create {topic[1]} " not in earlier and f"backup restore {topic[1].removesuffix('-replaced')} " not in earlier:
                yield "a page writes to and deletes only topics that it has created or replaced", line
            elif " group reset " in line and "--dry-run" not in line and f"{line} --dry-run" not in earlier:
                yield "offsets are reset only after a preview", line
            earlier += f"{line} "


def test_no_page_shows_set_up_as_a_step():
    assert [(str(page.relative_to(ROOT)), *found) for page in PAGES for found in harmful_steps(page.read_text())] == []


@pytest.mark.parametrize(
    ("text", "step"),
    [
        ("", "# stop node 3"),
        ("", "$ chronik group reset billing --topic orders --to-latest"),
        ("", "$ seq 2000 | chronik produce orders"),
        ("", "$ chronik bench orders"),
        ("**You see**", "$ chronik health && systemctl stop chronik"),
        ("**You see**", "$ curl -s http://node1:8080/admin/cluster/restart -X POST"),
    ],
)
def test_set_up_is_noticed(text, step):
    assert [line for _, line in harmful_steps(f"{text}\n```console\n{step}\n```")] == [step]
