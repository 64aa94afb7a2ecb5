"""Carries out the requests of operators: it resets and deletes groups, and lists, cancels and runs jobs."""
