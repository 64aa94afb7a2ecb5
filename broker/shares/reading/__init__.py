"""Reads the log for a queue: windows of records, single records of a batch, and the admission of new jobs."""
