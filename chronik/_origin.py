"""Finds out from where, and with which installer, this copy of Chronik was installed. Imports the standard library only.

Installers record both in the `.dist-info` folder (PEP 376, PEP 610). `importlib.metadata` reads the same files, but its import slows a node's start.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit

LIGHT_FOLDER = "client"


def sources(site: Path) -> str | None:
    """Return the sources of the installation in `site` as an argument for pip. None if it came from a wheel or an index, or if they are gone."""
    try:
        origin = json.loads(_recorded(site, "direct_url.json"))
        url: str = origin["url"]
        repository = origin.get("vcs_info")
        requirement = f"{repository['vcs']}+{url}@{repository['commit_id']}" if repository else url
        address = urlsplit(url)
    except ValueError, KeyError, TypeError, AttributeError:
        return None
    is_gone = address.scheme == "file" and not Path(unquote(address.path)).exists()
    if is_gone or address.path.endswith(".whl"):
        return None
    if "subdirectory" in origin:
        return f"{requirement}#subdirectory={origin['subdirectory']}"
    return requirement


def full_sources(site: Path) -> str | None:
    """Like `sources`, but for a light installation those of the full build, which alone can be compiled."""
    found = sources(site)
    is_light = 'extra == "server"' in _recorded(site, "METADATA")  # in the full build, that extra is empty
    if found is None or not is_light:
        return found
    return found.rstrip("/").removesuffix(LIGHT_FOLDER).removesuffix("/").removesuffix("#subdirectory=")


def rebuild_command(site: Path) -> list[str]:
    """Return the command that builds a package again and replaces the one in `site`. The sources are its missing last argument.

    Both installers would otherwise take the wheel that they have built before: their caches do not know the variables of a build.
    """
    if _recorded(site, "INSTALLER").strip() == "uv":
        return ["uv", "pip", "install", "--python", sys.executable, "--no-cache", "--no-deps", "--reinstall"]
    return [sys.executable, "-m", "pip", "install", "--no-cache-dir", "--no-deps", "--force-reinstall"]


def _recorded(site: Path, name: str) -> str:
    try:
        (file,) = site.glob(f"chronik-*.dist-info/{name}")
        return file.read_text(encoding="utf-8", errors="replace")
    except OSError, ValueError:  # of several, it is unknown which one is current
        return ""
