"""The documentation names only files and functions that exist, and every page can be reached from the README."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.unit.project.manual import PAGES, ROOT

FOLDERS = "admin_api|benchmarks|broker|chronik|cli|client|gateway|deploy|docs|raft|tests|wal"
PRINTED_LINK = re.compile(r"docs/[\w/-]+\.md(?:#[\w-]+)?")
ONLY_FOR_OLD_LINKS = {ROOT / "docs/reference/kraft-ctl.md"}
INTERNALS = sorted(ROOT.glob("docs/internals/*.md"))
SOURCE_FOLDERS = ("admin_api", "benchmarks", "broker", "chronik", "cli", "gateway", "raft", "supervisor", "tests", "tools", "wal")


def links(page: Path) -> Iterator[Path]:
    """The files that a page links to. A link to a folder is one to its README."""
    for target in re.findall(r"\]\(([^)#:]+)[)#]", page.read_text()):
        path = (page.parent / target).resolve()
        yield path / "README.md" if path.is_dir() else path


def anchors(page: Path) -> list[str]:
    headings = re.findall(r"^#+ (.*)", page.read_text(), re.MULTILINE)
    return [re.sub(r"[^\w -]", "", one).lower().replace(" ", "-") for one in headings]


def printed_links() -> set[str]:
    """The pages and headings that this tree's sources name, and those of the releases."""
    released = (ROOT / "tests/releases/printed_links.txt").read_text().split()
    sources = [path for folder in ("admin_api", "broker", "chronik", "cli", "gateway") for path in (ROOT / folder).rglob("*.py")]
    return {*released, *(link for path in sources for link in PRINTED_LINK.findall(path.read_text()))}


def file_map() -> Iterator[str]:
    """The paths in the file map of ARCHITECTURE.md. Rows with a bold folder begin a part; the paths below are relative to it."""
    text = (ROOT / "ARCHITECTURE.md").read_text().partition("## File map")[2].partition("\n## ")[0]
    folder = ""
    for first, second in re.findall(r"^\| (.+?) \| (.*?)(?: \| ?)?$", text, re.MULTILINE):
        if first.startswith("**"):
            folder = first.strip("*`") if "`" in first else ""
            continue
        names = re.findall(r"`([\w/.]+)`", first)
        yield from (folder + name for name in names)
        if names and names[0].endswith("/"):
            yield from (folder + names[0] + name for name in re.findall(r"`(\w+(?:\.py|/))`", second))


@cache
def sources() -> dict[str, str]:
    """The text of each Python file but this one, by its path with a leading slash."""
    paths = [path for folder in SOURCE_FOLDERS for path in (ROOT / folder).rglob("*.py") if path != Path(__file__)]
    return {f"/{path.relative_to(ROOT).as_posix()}": path.read_text(encoding="utf-8") for path in paths}


def files_named(end: str) -> list[str]:
    """The texts of the files whose path has this end."""
    return [text for path, text in sources().items() if path.endswith(f"/{end}")]


def defines(text: str, name: str) -> bool:
    """Whether a source has a class, function, field or constant of this name, or both parts of `Class.member`."""
    owner, _, member = name.rpartition(".")
    if member not in text or (owner and not re.search(rf"^class {owner}\b", text, re.MULTILINE)):
        return False
    return re.search(rf"\b(?:def|class) {member}\b|^ *(?:self\.)?{member}(?::| =)", text, re.MULTILINE) is not None


def placed_names(text: str) -> Iterator[tuple[str, str]]:
    """The names with their files, from the forms "`a` in `file.py`", "`a` and `b` in `file.py`" and "`a` (`file.py`)"."""
    for names, end in re.findall(r"((?:`[\w.]+` and )?`[\w.]+`) (?:in |\()`([\w/]+\.py)`", text):
        for name in re.findall(r"`([\w.]+)`", names):
            if not name.endswith(".py") and name != "__meta":
                yield name, end


def missing_code(text: str) -> list[str]:
    """The files, members and other names in a page that no source has. A name that is followed by its file must be defined there."""
    files = re.findall(r"`([\w/]+\.py)`", text)
    members = re.findall(r"`([A-Z]\w*[a-z]\w*\.\w+)`", text)
    words = re.findall(r"`(\w*_\w+|[A-Z][a-z]\w+)`", text)
    missing = [end for end in files if not files_named(end)]
    missing += [name for name in members if not any(defines(source, name) for source in sources().values())]
    missing += [name for name in words if not any(name in source for source in sources().values())]
    missing += [f"{name} in {end}" for name, end in placed_names(text) if not any(defines(source, name) for source in files_named(end))]
    return missing


@pytest.mark.parametrize("page", INTERNALS, ids=lambda page: page.name)
def test_the_internals_name_existing_files_and_functions(page: Path) -> None:
    assert missing_code(page.read_text(encoding="utf-8")) == []


def test_a_renamed_or_moved_function_is_noticed() -> None:
    right = "`core/leader.py`, `RaftGroup.lease_valid`, `become_leader`, `Timing` (`raft/peer.py`), `on_vote` in `raft/core/election.py`"
    wrong = "`core/ruler.py`, `RaftGroup.campaign`, `become_ruler`, `become_leader` and `on_vote` in `raft/core/election.py`"
    assert missing_code(right) == []
    assert missing_code(wrong) == ["core/ruler.py", "RaftGroup.campaign", "become_ruler", "become_leader in raft/core/election.py"]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_and_paths_exist(page: Path) -> None:
    missing = [str(path) for path in links(page) if not path.exists()]
    named = re.findall(rf"`((?:{FOLDERS})/[\w/.]*\w(?:\.\w+)?/?)`", page.read_text())
    missing += [path for path in named if not ((ROOT / path).exists() or (ROOT / f"{path}.py").exists()) and path != "chronik/_program"]
    assert not missing


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_headings_and_make_targets_exist(page: Path) -> None:
    for target, anchor in re.findall(r"\]\(([^)#:]*)#([^)]+)\)", page.read_text()):
        assert anchor in anchors(page.parent / (target or page.name))
    makefile = (ROOT / "Makefile").read_text()
    assert [target for target in re.findall(r"`make ([\w-]+)", page.read_text()) if f"\n{target}:" not in makefile] == []


def test_links_that_messages_print_still_work():
    for link in printed_links():
        page, _, anchor = link.partition("#")
        assert (ROOT / page).exists(), link
        assert not anchor or anchor in anchors(ROOT / page), link


def test_the_file_map_names_existing_files() -> None:
    paths = list(file_map())
    assert len(paths) > 80
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_every_page_can_be_reached_from_the_readme() -> None:
    reached, new = set[Path](), {ROOT / "README.md"}
    while new:
        reached |= new
        new = {path for page in new if page.suffix == ".md" for path in links(page)} - reached
    assert set(PAGES) - ONLY_FOR_OLD_LINKS <= reached


def test_the_contents_list_each_page_for_users_once():
    contents = (ROOT / "docs" / "README.md").read_text().partition("\n## Contents\n")[2].partition("\n## ")[0]
    listed = [ROOT / "docs" / name for name in re.findall(r"\]\((\w.+?)\)", contents)]
    pages = {page for folder in ("getting-started", "guides", "operations", "reference") for page in (ROOT / "docs" / folder).glob("*.md")}
    assert sorted(listed) == sorted(pages - ONLY_FOR_OLD_LINKS - {ROOT / "docs/operations/upgrade-from-older.md"})


def test_the_readme_shows_the_broker_before_the_job_queue():
    broker = (ROOT / "README.md").read_text().partition("## A job queue")[0]
    names = (
        "Raft",
        "gRPC",
        "kafka-python",
        "aiokafka",
        "/admin/cluster",
        "/metrics",
        "kill -9",
        "chronik-server debug wal-dump",
        "docker compose up",
    )
    assert [name for name in (*names, "make cluster", "make test") if name not in broker] == []


@pytest.mark.parametrize("folder", ["adr", "formats", "operations"])
def test_the_index_of_a_folder_lists_all_its_pages(folder):
    index = ROOT / "docs" / folder / "README.md"
    assert set(index.parent.glob("*.md")) - set(links(index)) == {index}
