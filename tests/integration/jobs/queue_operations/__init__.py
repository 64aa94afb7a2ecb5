"""A seeded operator tries the table of docs/operations/jobs-and-operations.md on real nodes.

`model.py` is that table as code, `operator.py` takes the steps and compares, and `site.py` runs the node and the workers of `application.py`.
"""
