"""Read-only inspection of data directories, and file systems that fail on demand."""
