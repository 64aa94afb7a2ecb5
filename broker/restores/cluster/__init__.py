"""Calls the leaders and coordinators of the running cluster for a restore, and serves these calls."""
