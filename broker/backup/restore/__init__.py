"""Brings back what a backup has: `cluster/` and `nodes/` a whole cluster before it starts, `topic/` one topic while the cluster runs."""
