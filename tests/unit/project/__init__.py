"""Tests of the repository itself: the manual, the structure of the code, the files of deploy/, and the selection of tests."""
