"""A Celery application for the tests, and its workers as real processes."""
