"""Entry point of `chronik-server`: makes the broker's packages importable, then runs the command."""

from __future__ import annotations

import os
import sys

if not __package__:  # started by its path (chronik.program); the package may not be installed
    sys.path.append(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

from chronik._startup import prepare


def main() -> None:
    """Run `chronik-server` with the arguments of this process, and exit."""
    if sys.getfilesystemencoding() == "ascii" and os.environ.get("PYTHONUTF8") != "1":
        # Configuration files are UTF-8, so Python could open no path in them that has other letters. It sets the encoding only at its start.
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], {**os.environ, "PYTHONUTF8": "1"})
    prepare()
    from cli.main import main as run

    run()


if __name__ == "__main__":
    main()
