"""The place at which `tests/releases` finds the keys of every release."""

from cli.config.keys import KEYS as KEYS
