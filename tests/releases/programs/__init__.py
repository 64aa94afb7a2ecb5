"""Ordinary, correct programs, which must give the same result on an earlier release and on today's code.

A program is a module here that `chronik run` can run. It imports only libraries, the public names of the earlier release, `results` and `tracers`.
"""
