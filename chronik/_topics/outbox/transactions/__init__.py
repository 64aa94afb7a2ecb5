"""Finds out whether the application has committed the id that `is_new` has stored. Each kind of driver has a class; begin with `base.py`."""
