"""Real applications from PyPI, which differ from their releases only in their settings."""
