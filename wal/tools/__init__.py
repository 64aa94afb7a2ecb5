"""Read-only inspection of data directories, and a file system that fails on demand."""
