"""Helpers and stand-ins for tests of several kinds. Those that the benchmarks also use are in `tools.harness`."""
