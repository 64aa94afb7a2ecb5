"""Builds `chronik` for programs that only send and handle values: the same files, with three dependencies (docs/adr/0135).

The metadata and the list of files come from the full build in the folder above, so this folder alone cannot be built.
"""

from __future__ import annotations

import runpy
import shutil
import sys
import tomllib
from pathlib import Path

from setuptools import setup

ROOT = Path(__file__).resolve().parents[1]
REQUIRED = ("crc32c", "cramjam", "msgspec")
BUILD = "build"


def entry_points(targets: dict[str, str]) -> list[str]:
    return [f"{name} = {target}" for name, target in targets.items()]


def main() -> None:
    full_build = runpy.run_path(str(ROOT / "setup.py"))
    from chronik import __version__  # the full build has made it importable

    if full_build["WANTED"] == "1":
        sys.exit("chronik cannot be compiled in its light build: install the repository instead of its folder client, or unset CHRONIK_COMPILED")
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    required = [one for one in project["dependencies"] if one.partition(">=")[0] in REQUIRED]
    server = [one for one in project["dependencies"] if one not in required]
    extras = project["optional-dependencies"] | {"server": server}
    del extras["dev"]  # Chronik's own tests need the full build
    groups = {"console_scripts": project["scripts"], **project["entry-points"]}
    hook = full_build["KOMBU_HOOK"]
    if "bdist_wheel" in sys.argv:
        shutil.rmtree(BUILD, ignore_errors=True)  # setuptools would put modules into the wheel that have been removed since the last build
    setup(
        name=project["name"],
        version=__version__,
        description=project["description"],
        classifiers=project["classifiers"],
        python_requires=project["requires-python"],
        install_requires=required,
        extras_require=extras,
        entry_points={group: entry_points(targets) for group, targets in groups.items()},
        packages=full_build["packages"](ROOT),
        package_dir={"chronik": "../chronik", hook: f"../{hook}", full_build["BELOW"]: ".."},
        package_data=full_build["PACKAGE_DATA"],
        cmdclass={"build_py": full_build["BuildWithManual"]},
    )


if __name__ == "__main__":
    main()
