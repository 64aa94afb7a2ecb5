"""Chronik's handlers beside Dramatiq, arq and Procrastinate: `python -m benchmarks.peers`."""
