"""Servers, ports and processes for both the tests and the benchmarks.

This is no part of `tests`, because importing that package turns the compiled modules off.
"""
