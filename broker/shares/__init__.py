"""Serves share groups on the leaders of partitions. docs/internals/jobs.md has the design, the glossary and the order of these folders."""
