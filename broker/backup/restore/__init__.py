"""Brings back what a backup has: `cluster/` and `nodes/` a whole cluster before it starts, `topic/` topics and positions while it runs."""
