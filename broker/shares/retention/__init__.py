"""Holds retention back for unfinished jobs, and thins the finished ones between them."""
