"""The pytest plugins of these tests. `tests/conftest.py` loads them."""
