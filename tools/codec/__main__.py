"""`python -m tools.codec [--check]`: write the generated files, or check that they are up to date (exit status 1 if not)."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from tools.codec.catalogue import API_TABLE, GENERATED, generate, load, served_keys

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "chronik" / "_kafka" / "protocol"


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.codec", description="Generate the codec of the served Kafka APIs.")
    parser.add_argument("--check", action="store_true", help="write nothing; fail when the files are not what would be written")
    parser.add_argument("--output", type=Path, default=FOLDER, help="folder to write to")
    options = parser.parse_args(arguments)
    pairs = load()
    files = generate(pairs, served_keys(pairs, ROOT / "broker" / "handlers"))
    folder: Path = options.output
    existing = [path for path in (folder / API_TABLE, *folder.glob(f"{GENERATED}/*.py")) if path.is_file()]
    present = {path.relative_to(folder).as_posix(): path.read_text("utf-8") for path in existing}
    differing = sorted(name for name in files.keys() | present.keys() if files.get(name) != present.get(name))
    if options.check:
        if differing:
            print(f"not up to date in {folder}: {', '.join(differing)}; run python -m tools.codec", file=sys.stderr)
        return 1 if differing else 0
    (folder / GENERATED).mkdir(parents=True, exist_ok=True)
    for name in differing:
        if name in files:
            (folder / name).write_text(files[name], "utf-8")
        else:
            (folder / name).unlink()
    print(f"{len(files)} files in {folder}, {len(differing)} changed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
