"""Owns the queues of this node, locks their jobs for members, and applies the members' verdicts."""
