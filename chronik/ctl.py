"""Entry point of `kraft-ctl` and `chronikctl`: makes the broker's packages importable, then runs the command."""

from __future__ import annotations

import os
import sys

if not __package__:  # started by its path; the package may not be installed
    sys.path.append(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

from chronik._startup import prepare


def main() -> None:
    """Run the command of this process, and exit."""
    prepare()
    from cli.ctl.app import main as run

    run()


if __name__ == "__main__":
    main()
