"""Restores one topic into the running cluster. docs/internals/restores.md has the stages, the glossary and the order of these folders."""
