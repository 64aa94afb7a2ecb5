"""Celery on Chronik, RabbitMQ and Redis: `python -m benchmarks.tasks`."""
