"""Brings back what a backup has: `cluster/` and `nodes/` a whole cluster before it starts, `topic/` and `positions/` parts of it while it runs."""
