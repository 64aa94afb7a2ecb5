"""Describes queues for operators: positions, lists of jobs, statuses and trends."""
