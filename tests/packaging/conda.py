"""Installs programs from conda-forge with micromamba: other versions of Python, and actionlint."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path


class UnavailableError(Exception):
    """The text says what is missing."""


def program(name: str, package: str, folder: Path) -> Path:
    """Return the program `name` of `package`, which is installed into `folder` unless it is there. Raises UnavailableError."""
    path = folder / "bin" / name
    if path.exists():
        return path
    if shutil.which("micromamba") is None:
        raise UnavailableError(f"{package} comes from conda-forge, and micromamba is not installed")
    command = ["micromamba", "create", "--quiet", "--yes", "--prefix", str(folder), "--override-channels", "--channel", "conda-forge", package]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise UnavailableError(f"micromamba cannot install {package}: {done.stderr.strip()}")
    return path


def python(version: str, folder: Path) -> Path:
    """Raises UnavailableError."""
    return program("python", f"python={version}", folder / f"python-{version}")
