"""Generates the Python classes from the .proto files in raft/transport: `python -m tools.grpc_code [--check]`.

The result is committed. `--check` only reports whether it is up to date. Needs grpcio-tools.
"""

from __future__ import annotations

import re
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
STUBS = "tests/support/grpc_stubs"
"""Only tests use gRPC's generated clients."""
NAMES = ("chronik_raft", "chronik_cluster")
OLDEST_PROTOBUF, OLDEST_GRPC = "5.29.0", "1.71.0"


def generate(target: Path) -> None:
    """Write the modules for all .proto files below `target` (in raft/transport and STUBS). Raises RuntimeError if one does not compile."""
    import grpc_tools  # type: ignore[import-untyped,unused-ignore]
    from grpc_tools import protoc  # type: ignore[import-untyped,unused-ignore]

    well_known = Path(grpc_tools.__file__).parent / "_proto"
    (target / STUBS).mkdir(parents=True, exist_ok=True)
    for name in NAMES:
        code = protoc.main(
            [
                "protoc",
                f"-I{ROOT}",
                f"-I{well_known}",
                f"--python_out={target}",
                f"--pyi_out={target}",
                f"--grpc_python_out={target}",
                f"raft/transport/{name}.proto",
            ]
        )
        if code:
            raise RuntimeError(f"raft/transport/{name}.proto does not compile; the compiler's message is above")
        messages = target / f"raft/transport/{name}_pb2.py"
        stubs = messages.with_name(f"{name}_pb2_grpc.py").replace(target / STUBS / f"{name}_pb2_grpc.py")
        for path in (messages, stubs):
            path.write_text(_for_oldest_versions(path.read_text()))


def _for_oldest_versions(code: str) -> str:
    """Generated code refuses libraries that are older than its compiler. With a new compiler, compare its code with that of `OLDEST_GRPC`."""
    numbers = "".join(f"    {number},\n" for number in OLDEST_PROTOBUF.split("."))
    code = re.sub(r"(?<=Domain\.PUBLIC,\n)( +\d+,\n){3}", numbers, code)
    return re.sub(r"(?<=GRPC_GENERATED_VERSION = ')[\d.]+", OLDEST_GRPC, code)


def outdated() -> list[str]:
    """Paths of the committed modules that are not up to date."""
    with tempfile.TemporaryDirectory() as scratch:
        generate(Path(scratch))
        made = {str(path.relative_to(scratch)): path.read_bytes() for path in Path(scratch).rglob("*_pb2*")}
    return sorted(name for name, content in made.items() if not (ROOT / name).exists() or (ROOT / name).read_bytes() != content)


def main(arguments: list[str]) -> int:
    if arguments == ["--check"]:
        stale = outdated()
        for name in stale:
            print(f"{name} is out of date; run: python -m tools.grpc_code", file=sys.stderr)
        return 1 if stale else 0
    if arguments:
        print("usage: python -m tools.grpc_code [--check]", file=sys.stderr)
        return 2
    generate(ROOT)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
