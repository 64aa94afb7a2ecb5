"""Written by `python -m tools.codec`: do not edit."""
