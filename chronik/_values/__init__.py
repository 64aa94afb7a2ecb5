"""One reader for each kind of value that people type or save. Files, flags and variables of all commands go through them.

A reader returns the clean value or raises ValueError. Its text names the cause and the right form, and reads well after the name of a flag or key.
"""
