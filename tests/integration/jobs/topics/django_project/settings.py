"""The project of test_django_tasks.py, which copies this folder and runs it in processes of its own."""

SECRET_KEY = "test"
INSTALLED_APPS = ["shop"]
DATABASES = {alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{alias}.db"} for alias in ("default", "other")}
TASKS = {
    "default": {
        "BACKEND": "chronik.django.Backend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"queues": {"mail": {"attempts": 3, "backoff": 0.01, "timeout": 600, "rate": "100/s"}}},
    }
}
