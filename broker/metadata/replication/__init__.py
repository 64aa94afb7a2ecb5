"""The Raft group of `__meta` on this node: members and snapshots."""
