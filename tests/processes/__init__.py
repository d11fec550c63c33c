"""Tests of unmodified Python programs as peers."""
