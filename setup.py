"""Builds the wheel: the broker's packages go below `chronik/_program`, and on request mypyc compiles the hot modules. The rest is in pyproject.toml.

CHRONIK_COMPILED=1 compiles or fails, `auto` compiles where that is possible, and 0 is the default. Editable installations are never compiled, because
a compiled module would go on running old code beside its edited source.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from setuptools import Extension, find_packages, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py
from setuptools.errors import BaseError, CCompilerError

# An installer reads `requires-python` only after this file has run, and an older Python cannot parse what it imports.
if sys.version_info < (3, 14):  # noqa: UP036
    sys.exit(f"Chronik needs Python 3.14 or later, and this is {sys.version.split()[0]}. Make a new environment: python3.14 -m venv NEW_DIRECTORY")

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from chronik._packages import PACKAGES, PLACE, VARIABLE

WANTED = os.environ.get(VARIABLE) or "0"
MYPYC = "mypy>=2.5,<2.6"
"""Downloaded only for a build that compiles. This file depends on the C code that it writes, so raise the bound only after a build."""
BELOW = f"chronik.{PLACE}"
KOMBU_HOOK = "_chronik_kombu"
PACKAGE_DATA = {"chronik": ["py.typed"], f"{BELOW}.gateway.console": ["static/*"]}
MANUAL = Path(__file__).resolve().with_name("docs")
GROUP = f"{BELOW}.chronik"
"""mypyc's name for the one shared library of all compiled modules. A dotted name makes it importable without a change of `sys.path`."""
BUILD = Path("build", "wheel")
"""All that a build writes. Its neighbours, such as the manual in build/site, stay."""
C_CODE = BUILD / "c"
HEADERS = C_CODE / "chronik" / PLACE

COMPILED = (
    "chronik/_base/errors",
    "chronik/_kafka/records/batch",
    "chronik/_kafka/records/control",
    "chronik/_kafka/records/reader",
    "chronik/_kafka/records/record_scan",
    "chronik/_kafka/records/schema_scan",
    "chronik/_kafka/protocol/fetch",
    "chronik/_kafka/protocol/headers",
    "chronik/_kafka/protocol/metadata",
    "chronik/_kafka/protocol/primitives",
    "chronik/_kafka/protocol/produce",
    "wal/logs/checkpoint_draft",
    "wal/segments/durable",
    "wal/entry",
    "wal/logs/background",
    "wal/logs/flush_frames",
    "wal/logs/flushes",
    "wal/frame",
    "wal/logs/group_log",
    "wal/logs/jobs",
    "wal/segments/joining",
    "wal/journal/journal",
    "wal/logs/log_cache",
    "wal/metrics",
    "wal/segments/read_job",
    "wal/logs/reclaim",
    "wal/region",
    "wal/settings",
    "wal/logs/store",
    "wal/logs/trash",
    "wal/logs/write_behind",
    "wal/logs/write_once",
    "raft/core/core",
    "raft/core/election",
    "raft/core/follower",
    "raft/core/leader",
    "raft/core/log_view",
    "raft/core/membership",
    "raft/core/message",
    "raft/core/progress",
    "raft/core/reconfiguration",
    "raft/core/replica_id",
    "raft/core/state",
    "raft/api",
    "raft/backlog",
    "raft/calls",
    "raft/catching_up",
    "raft/confirmations",
    "raft/context",
    "raft/driver",
    "raft/elections",
    "raft/flushing",
    "raft/group",
    "raft/http2",
    "raft/log_messages",
    "raft/peer",
    "raft/post",
    "raft/receiving",
    "raft/sessions",
    "raft/slack",
    "raft/timers",
    "raft/wire",
    "raft/transport/session",
    "raft/transport/stream",
    "broker/io/clock",
    "broker/io/interpreter",
    "broker/memory",
    "broker/metadata/leaders",
    "broker/partition/appending",
    "broker/partition/cleaning/scan",
    "broker/partition/config",
    "broker/partition/context",
    "broker/partition/disk_reads",
    "broker/partition/expiry",
    "broker/partition/isr",
    "broker/partition/lookup",
    "broker/partition/observer",
    "broker/partition/partition",
    "broker/partition/producers",
    "broker/partition/read_cache",
    "broker/partition/reading",
    "broker/partition/resends",
    "broker/partition/rolling",
    "broker/partition/run_table",
    "broker/partition/transactions",
    "broker/partition/verification",
    "broker/partition/waiters",
    "broker/network/blocked_by",
    "broker/network/connection",
    "broker/network/deadlines",
    "broker/network/dispatcher",
    "broker/network/frame_reader",
    "broker/network/limits",
    "broker/network/outbox",
    "broker/network/partial_frame",
    "broker/network/phases",
    "broker/network/pressure",
    "broker/network/request",
    "broker/network/stats",
    "broker/io/timer_wheel",
    "broker/network/turns",
    "broker/node/parts/events",
    "broker/replicas/memory",
    "broker/coordinator/groups/offsets",
    "broker/coordinator/groups/records",
    "broker/coordinator/groups/state",
    "broker/coordinator/runtime/backlog",
    "broker/coordinator/runtime/limits",
    "broker/coordinator/runtime/partitioning",
    "broker/coordinator/runtime/reader",
    "broker/coordinator/runtime/shard",
    "broker/handlers/fetch",
    "broker/serving/fetch_pass",
    "broker/serving/fetch_session",
    "broker/serving/fetch_sessions",
    "broker/handlers/offset_commit",
    "broker/handlers/produce",
    "broker/serving/authorization",
    "broker/serving/services",
    "broker/shares/dead_letters/window",
    "broker/shares/delivery/dispatch",
    "broker/shares/delivery/fetch",
    "broker/shares/keys/key_queues",
    "broker/shares/keys/key_reader",
    "broker/shares/keys/key_scheduler",
    "broker/shares/keys/round_robin",
    "broker/shares/keys/scheduler",
    "broker/shares/reading/loader",
    "broker/shares/reading/open_batch",
    "broker/shares/reading/slices",
    "broker/shares/reading/window",
    "broker/shares/state/acknowledgements",
    "broker/shares/state/attempts",
    "broker/shares/state/ledger",
)
"""The modules that every produce, fetch and offset commit or every job runs through, and what they pass to each other (docs/adr/0045)."""

FLAGS = ["-fvisibility=hidden", "-fno-plt", "-w", "-Wno-all"]
"""For GCC and Clang: direct calls between the C files; no search for warnings in generated code."""
RUNS_ONCE = re.compile(rb"^(?=char CPyDef_\w+__top_level__\(|int CPyExec_)", re.MULTILINE)
"""The C functions that import a module."""


class BuildWithManual(build_py):
    """Adds the pages of the manual to the console, which links to them as runbooks. An editable installation reads docs/ itself."""

    def run(self) -> None:
        super().run()
        if self.editable_mode:
            return
        target = Path(self.build_lib, *BELOW.split("."), "gateway", "console", "manual")
        for page in (*MANUAL.glob("*.md"), *MANUAL.glob("*/*.md")):
            copy = target / page.relative_to(MANUAL)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(page, copy)


class BuildExtensions(build_ext):
    """Compiles several C files at a time, and optimises only where it pays (docs/adr/0045)."""

    def finalize_options(self) -> None:
        super().finalize_options()
        self.parallel = os.cpu_count()

    def run(self) -> None:
        """Leave out all compiled modules if one fails, because they only work together."""
        try:
            super().run()
        except (BaseError, CCompilerError, OSError) as error:
            stay_interpreted(f"the C compiler failed: {error}")
            for extension in self.extensions:
                Path(self.get_ext_fullpath(extension.name)).unlink(missing_ok=True)
            self.extensions = []

    def build_extensions(self) -> None:
        library, *stubs = self.extensions
        library.include_dirs.append(str(HEADERS))
        if self.compiler.compiler_type == "msvc":  # it knows none of the options below
            super().build_extensions()
            return
        for extension in self.extensions:
            extension.extra_compile_args = [*extension.extra_compile_args, *FLAGS]
        self._precompile(library, HEADERS / "__native_chronik.h.gch", HEADERS / "__native_internal_chronik.h")
        self._precompile(library, BUILD / "stubs" / "Python.h.gch", Path(sysconfig.get_path("include"), "Python.h"))
        for stub in stubs:
            stub.include_dirs = [str(BUILD / "stubs")]
        compile_files: Callable[..., list[str]] = self.compiler.compile

        def compile_file(source: str, extra_postargs: list[str], **options: Any) -> list[str]:
            path = Path(source)
            if path.name.startswith("__native"):
                path.write_bytes(RUNS_ONCE.sub(b'__attribute__((optimize("O0", "wrapv"))) ', path.read_bytes()))
            elif source in library.sources:  # mypyc's own functions: few, and called from everywhere
                extra_postargs = [*extra_postargs, "-O2"]
            return compile_files([source], extra_postargs=extra_postargs, **options)

        def compile_in_parallel(sources: list[str], **options: Any) -> list[str]:
            with ThreadPoolExecutor(self.parallel) as pool:
                return [file for files in pool.map(lambda source: compile_file(source, **options), sources) for file in files]

        self.compiler.compile = compile_in_parallel
        super().build_extensions()

    def _precompile(self, library: Extension, target: Path, header: Path) -> None:
        """Parse a header once for a hundred files. GCC uses the result if there is one; other compilers ignore it."""
        target.parent.mkdir(exist_ok=True)
        includes = [f"-I{directory}" for directory in (*library.include_dirs, *self.include_dirs)]
        subprocess.run([*self.compiler.compiler_so, *includes, *library.extra_compile_args, "-c", header, "-o", target], check=False)


def stay_interpreted(reason: str) -> None:
    """Warn that the modules are not compiled, or exit if the user has demanded it."""
    if WANTED == "1":
        sys.exit(f"chronik cannot be compiled: {reason}")
    print(f"chronik is not compiled and will need more CPU time for small requests: {reason}", file=sys.stderr)


def missing() -> str:
    """Return what is needed to compile and is not there, "" if nothing."""
    from setuptools._distutils.ccompiler import new_compiler
    from setuptools._distutils.errors import CompileError
    from setuptools._distutils.sysconfig import customize_compiler

    if sys.implementation.name != "cpython":
        return f"this Python is {sys.implementation.name}, not CPython"
    compiler = new_compiler()
    customize_compiler(compiler)
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory, "probe.c")
        source.write_text("#include <Python.h>\n")
        try:
            compiler.compile([str(source)], output_dir=directory, include_dirs=[sysconfig.get_path("include")])
        except CompileError:
            return "a C compiler and the headers of this Python are needed (Debian: apt install gcc python3-dev)"
    return ""


def translate() -> list[Extension]:
    """Translate the hot modules to C. Exits when mypyc refuses them."""
    from mypyc.build import mypycify

    # Types of other packages and errors outside the compiled modules are the business of `make check`.
    options = ["--config-file=", "--ignore-missing-imports", "--follow-imports=silent", f"--cache-dir={os.devnull}"]
    files = [f"{module}.py" for module in COMPILED]
    found = mypycify([*options, *files], opt_level="1", debug_level="0", multi_file=True, group_name=GROUP, target_dir=str(C_CODE))
    for extension in found:
        if extension.name.partition(".")[0] in PACKAGES:
            extension.name = f"{BELOW}.{extension.name}"  # beside its source; the code inside keeps the name that the broker imports
    return found


def extensions() -> list[Extension]:
    """Return the hot modules as C extensions. An empty list means that the broker will run interpreted."""
    if not {"build", "bdist_wheel"}.intersection(sys.argv):
        return []
    shutil.rmtree(BUILD, ignore_errors=True)  # setuptools would put modules into the wheel that have been removed since the last build
    if WANTED == "0":
        return []
    lacking = missing()
    if not lacking:
        try:
            return translate()
        except SystemExit:
            lacking = "mypyc refuses the modules, as said above"
    stay_interpreted(lacking)
    return []


def packages(root: Path) -> list[str]:
    """Return the names that the packages in `root` have in the wheel. The light build uses them, too."""
    library = find_packages(root, include=["chronik", "chronik.*", KOMBU_HOOK])
    program = find_packages(root, include=[*PACKAGES, *(f"{package}.*" for package in PACKAGES)])
    return [*library, *(f"{BELOW}.{name}" for name in program)]


if __name__ == "__main__":
    setup(
        packages=packages(Path()),
        package_dir={BELOW: ""},
        package_data=PACKAGE_DATA,
        setup_requires=[] if WANTED == "0" else [MYPYC],
        ext_modules=extensions(),
        cmdclass={"build_ext": BuildExtensions, "build_py": BuildWithManual},
        options={"build": {"build_base": str(BUILD)}},
    )
