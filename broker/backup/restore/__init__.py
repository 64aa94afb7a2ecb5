"""Restores a whole cluster from a backup, before its nodes start. `broker.restores` restores one topic while they run."""
