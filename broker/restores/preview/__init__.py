"""Answers a dry run: shows what a plan would change."""
